"""Errors of a service, beside those of its host."""

from __future__ import annotations

from pyraft.host import HostError


class ArgumentError(TypeError, ValueError):
    """The arguments of a call do not fit its annotations. Nothing was sent. Who acts: the caller."""


class ResultError(HostError):
    """The method has run, so a command was applied; but its result does not fit its annotation, or a query has raised
    an exception that it does not declare. Who acts: the author of the state.
    """


class CommandError(HostError):
    """The command has raised an exception that it does not declare, on every member, and was skipped: it has no effect.
    The nodes have logged the traceback. Who acts: the author of the state.
    """


class SettingsError(ValueError):
    """A setting is missing or invalid; the text names its variable. Who acts: the operator."""
