"""Runs traces of membership changes against a single configuration, without any node.

Each command prints the configuration and every member's Progress, or the reason why the change is invalid. The last log
index grows by one per command, even a failed one, so that `next` shows which command created a Progress.

Source: etcd confchange/datadriven_test.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pyraft.core.confchange.changer import Changer
from pyraft.core.errors import ConfChangeError
from pyraft.core.tracker.tracker import ProgressTracker
from pyraft.core.types import NO_LIMIT
from rafttest.trace.command import Command, CommandRefusedError, InvalidArgumentError, Shape, Spec, declare, to_steps
from rafttest.trace.environment import Environment

_MAX_INFLIGHT: Final = 10


class ConfigurationEnv(Environment):
    """Runs membership-change traces. Its only state is a `ProgressTracker` and the last log index."""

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
        """Return a `Changer` that computes the next configuration from the current one."""
        return Changer(self.tracker, self.last_index)


def _simple(env: ConfigurationEnv, command: Command) -> None:
    env.tracker.install(*env.changer().simple(to_steps(command.input)))


def _enter_joint(env: ConfigurationEnv, command: Command) -> None:
    env.tracker.install(*env.changer().enter_joint(command.flag("autoleave"), to_steps(command.input)))


def _leave_joint(env: ConfigurationEnv, command: Command) -> None:
    if to_steps(command.input):
        raise InvalidArgumentError("this command takes no input\n")
    env.tracker.install(*env.changer().leave_joint())


COMMANDS: Final[Mapping[str, Spec[ConfigurationEnv]]] = {
    "simple": declare(_simple, "", "Apply steps that change at most one voter.", takes_input=True),
    "enter-joint": declare(
        _enter_joint, "[autoleave=BOOL]", "Enter a joint configuration with these steps.", takes_input=True
    ),
    # etcd/raft reports unexpected input as command output, so input is accepted here and refused by the handler.
    "leave-joint": declare(_leave_joint, "", "Leave the joint configuration.", takes_input=True),
}
