"""State machine: the application of a simulated node, a map of keys with one session for each client.

A client has one request in progress at a time, and numbers its requests. The state machine remembers the highest number
of each client and ignores requests up to this number, so a repeated request changes the state once. This depends only
on the log, so every node decides the same.

A snapshot contains the hash of everything that was applied. `Machines` keeps the state for each hash.

Source: thesis §6.3.
"""

from __future__ import annotations

from dataclasses import dataclass

_MARK = b"kv "


@dataclass(frozen=True, slots=True)
class KvRequest:
    """A client's request to set `key` to `value`. `number` is the client's sequence number."""

    client: int
    number: int
    key: int
    value: int

    def encode(self) -> bytes:
        return b"kv %d %d %d %d" % (self.client, self.number, self.key, self.value)


def decode(data: bytes) -> KvRequest | None:
    """Decode the request in an entry's data. Return None if the data is not a key-value request."""
    if not data.startswith(_MARK):
        return None
    client, number, key, value = data[len(_MARK) :].split()
    return KvRequest(int(client), int(number), int(key), int(value))


class Machine:
    """State of one node's application."""

    def __init__(self) -> None:
        self.values: dict[int, tuple[int, int]] = {}
        """Value of each key, and the index of the entry that put it there."""
        self.sessions: dict[int, int] = {}
        """The highest applied request number of each client."""

    def copy(self) -> Machine:
        other = Machine()
        other.values = self.values.copy()
        other.sessions = self.sessions.copy()
        return other

    def take(self, request: KvRequest, index: int) -> bool:
        """Apply a request from the entry at `index`. Return False, and change nothing, if it is a duplicate."""
        if request.number <= self.sessions.get(request.client, 0):
            return False
        self.sessions[request.client] = request.number
        self.values[request.key] = (request.value, index)
        return True

    def value(self, key: int) -> int | None:
        """Return the value of `key`, or None if it was never set."""
        known = self.values.get(key)
        return known[0] if known is not None else None


class Machines:
    """The state machines behind a run's snapshots, keyed by the hash that each snapshot carries."""

    def __init__(self) -> None:
        self._kept: dict[bytes, Machine] = {}

    def keep(self, state: bytes, machine: Machine) -> None:
        """Keep a copy of `machine` for the snapshot with the hash `state`."""
        self._kept[state] = machine.copy()

    def at(self, state: bytes) -> Machine:
        """Return a copy of the state machine with hash `state`. An unknown hash means the initial, empty state."""
        kept = self._kept.get(state)
        return kept.copy() if kept is not None else Machine()
