"""The reasons for which a node refuses a handshake, and the error that reports one."""

from __future__ import annotations

from enum import IntEnum

from raftpb.errors import reduce_error


class Refusal(IntEnum):
    """The reason why a connection is refused. The numbers are part of the wire protocol."""

    UNKNOWN = 0
    """A code from a newer release."""
    MALFORMED = 1
    PROTOCOL = 2
    OTHER_NAME = 3
    OTHER_CLUSTER = 4
    WRONG_NODE = 5
    """Another node listens at the address."""
    SAME_ID = 6
    OTHER_DIRECTORY = 7
    STALE = 8
    """The node is an older process, or runs on a copy of a data directory."""
    REMOVED = 9
    NO_MEMBER = 10
    BUSY = 11
    """Temporary: the node is at a limit, is being admitted or could not store that, or no longer serves a client's
    group.
    """
    OTHER_CERTIFICATE = 12
    """The peer's certificate does not match the node id that it claims."""
    UNKNOWN_GROUP = 13
    """Sent to a client: the node serves no group of that name."""
    WAITING = 14
    """Sent to a joining node: the sender has no cluster either. The text begins with the sender's address and a
    space.
    """
    RECOVERED = 15
    """The sender has left the node's cluster by a recovery of all its groups."""


class PeerRefusedError(Exception):
    """Either node refused the handshake. `text` gives the reason and the remedy, and is the same on both sides."""

    def __init__(self, code: Refusal, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text

    __reduce__ = reduce_error
