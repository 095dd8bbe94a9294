"""The base class that runs trace commands, shared by all kinds of traces.

A command's arguments are validated, and then its handler runs. The output is what the handler wrote, or `ok` if it
wrote nothing. Errors that belong to the behaviour under test (a dropped proposal, a refused change) become part of the
output, in etcd/raft's wording. A `CommandError` is a mistake in the trace and propagates. So does an error that is
fatal to a node, where etcd/raft would have ended the process.

Source: etcd rafttest/interaction_env_handler.go Handle.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Final

from pyraft.core.errors import (
    CompactedError,
    InvariantError,
    LocalMessageError,
    NodeFailedError,
    PeerNotFoundError,
    ProposalDroppedError,
    RaftError,
    SnapshotOutOfDateError,
    SnapshotUnavailableError,
    StorageError,
    UnavailableError,
)
from rafttest.trace.command import (
    Command,
    CommandError,
    CommandRefusedError,
    InvalidArgumentError,
    Shape,
    parse_command,
    unknown_command,
)
from rafttest.trace.output import Output

_REFERENCE_TEXTS: Final[tuple[tuple[type[RaftError], str], ...]] = (
    (ProposalDroppedError, "raft proposal dropped"),
    (LocalMessageError, "raft: cannot step raft local message"),
    (PeerNotFoundError, "raft: cannot step as peer not found"),
    (CompactedError, "requested index is unavailable due to compaction"),
    (UnavailableError, "requested entry at index is unavailable"),
    (SnapshotOutOfDateError, "requested index is older than the existing snapshot"),
    (SnapshotUnavailableError, "snapshot is temporarily unavailable"),
)

_UNDERSTOOD: Final = (CompactedError, UnavailableError, SnapshotOutOfDateError, SnapshotUnavailableError)


def is_fatal(error: RaftError) -> bool:
    """Return True if `error` is fatal to the node, and so can never be the expected output of a trace."""
    if isinstance(error, StorageError):
        return not isinstance(error, _UNDERSTOOD)
    return isinstance(error, (InvariantError, NodeFailedError))


def error_text(error: RaftError) -> str:
    """Return the message that etcd/raft prints where pyraft raises `error`, or `str(error)` if none is listed."""
    for kind, text in _REFERENCE_TEXTS:
        if isinstance(error, kind):
            return text
    return str(error)


class Environment(ABC):
    """Runs trace commands in sequence, keeping state from one command to the next."""

    def __init__(self) -> None:
        self.output = Output()
        self.invalid_argument = False
        """True if the output of the last command is an error about its own arguments or input."""

    def handle(self, text: str) -> str:
        """Run one trace command.

        Args:
            text: The command as you would write it in a trace, followed by its input lines if it has any.

        Returns:
            The command's output, or `"ok"` if it printed nothing.

        Raises:
            CommandError: The command does not exist or cannot be run.

        Example:
            ```python
            env = InteractionEnv()
            env.handle("add-nodes 3 voters=(1,2,3) index=2")
            print(env.handle("raft-state"))
            ```
        """
        line, _, body = text.strip().partition("\n")
        return self.execute(parse_command(line, body))

    def execute(self, command: Command) -> str:
        """Run a parsed command and return its output. Raises the same errors as `handle`."""
        shape = self.shapes().get(command.name)
        if shape is None:
            raise CommandError(unknown_command(command.name, self.shapes()))
        shape.check(command)
        self.output.clear()
        self.invalid_argument = False
        try:
            self.run(command)
        except CommandRefusedError as error:
            self.invalid_argument = isinstance(error, InvalidArgumentError)
            return self.output.text() + str(error)
        except RaftError as error:
            if is_fatal(error):
                raise
            return self.output.text() + error_text(error)
        return self.output.text() or "ok"

    @abstractmethod
    def shapes(self) -> Mapping[str, Shape]:
        """Return the accepted arguments of every command, by command name."""

    @abstractmethod
    def run(self, command: Command) -> None:
        """Run a command whose arguments have been validated, writing to `output`."""
