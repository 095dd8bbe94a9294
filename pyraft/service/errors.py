"""The exceptions for a service's settings, arguments, commands and results."""

from __future__ import annotations

from pyraft.host import HostError


class ArgumentError(TypeError, ValueError):
    """The arguments of a call do not match the method's annotations. Nothing was sent. Correct the call."""


class ResultError(HostError):
    """A method's result does not match its annotation, or a query raised an exception that is not in `raises=`.

    The method has run, so if it is a command, its changes were applied. Correct the method or its annotation.
    """


class CommandError(HostError):
    """On every member, a command raised an exception that is not in its `raises=`.

    The call was undone and has no effect. The nodes have logged the traceback. Correct the command, and
    deploy that like any other edit.
    """


class SettingsError(ValueError):
    """A setting is missing or invalid. The message names the environment variable to correct."""
