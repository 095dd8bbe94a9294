"""Traces of membership changes on one configuration, without any node.

Each command prints the configuration and the Progress of every member, or why the change is impossible. The log grows
by one entry a command, failed ones too, so that `next` shows which command made a Progress.

Source: etcd confchange/datadriven_test.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pyraft.core.confchange.changer import Changer
from pyraft.core.errors import ConfChangeError
from pyraft.core.tracker.tracker import ProgressTracker
from pyraft.core.types import NO_LIMIT
from rafttest.trace.command import Command, CommandRefusedError, Shape, Spec, declare, to_steps
from rafttest.trace.environment import Environment

_MAX_INFLIGHT: Final = 10


class ConfigurationEnv(Environment):
    """One tracker, and the last index of the log it belongs to."""

    def __init__(self) -> None:
        super().__init__()
        self.tracker = ProgressTracker(_MAX_INFLIGHT, NO_LIMIT)
        self.last_index = 0

    def shapes(self) -> Mapping[str, Shape]:
        """Return the available commands by name, with the arguments that each accepts."""
        return COMMANDS

    def run(self, command: Command) -> None:
        """Apply a trace command's membership change, and output the new configuration and each member's progress."""
        try:
            COMMANDS[command.name].handler(self, command)
        except ConfChangeError as error:
            raise CommandRefusedError(f"{error}\n") from None
        finally:
            self.last_index += 1
        self.output.write(f"{self.tracker.config}\n")
        for member, progress in self.tracker.progress.items():
            self.output.write(f"{member}: {progress}\n")

    def changer(self) -> Changer:
        """The object that computes the next configuration."""
        return Changer(self.tracker, self.last_index)


def _simple(env: ConfigurationEnv, command: Command) -> None:
    env.tracker.install(*env.changer().simple(to_steps(command.input)))


def _enter_joint(env: ConfigurationEnv, command: Command) -> None:
    env.tracker.install(*env.changer().enter_joint(command.flag("autoleave"), to_steps(command.input)))


def _leave_joint(env: ConfigurationEnv, command: Command) -> None:
    if to_steps(command.input):
        raise CommandRefusedError("this command takes no input\n")
    env.tracker.install(*env.changer().leave_joint())


COMMANDS: Final[Mapping[str, Spec[ConfigurationEnv]]] = {
    "simple": declare(_simple, "", "Apply steps that change at most one voter.", takes_input=True),
    "enter-joint": declare(
        _enter_joint, "[autoleave=BOOL]", "Enter a joint configuration with these steps.", takes_input=True
    ),
    # The reference answers input with an output, so the handler refuses it.
    "leave-joint": declare(_leave_joint, "", "Leave the joint configuration.", takes_input=True),
}
