"""Errors of keys and locks. `HistoryLostError` and `LockLostError` are those of `pyraft.blocks`."""

from __future__ import annotations


class ConflictError(Exception):
    """The key does not have the revision in `if_revision`. Nothing was changed.

    `revision`: the one that it has; 0 if it is absent.
    """

    def __init__(self, key: str, expected: int, revision: int) -> None:
        super().__init__(key, expected, revision)
        self.key = key
        self.expected = expected
        self.revision = revision

    def __str__(self) -> str:
        expected, got = (f"at revision {one}" if one else "absent" for one in (self.expected, self.revision))
        return f"expected the key {self.key!r} to be {expected}; it is {got}"


class KeysFullError(Exception):
    """The keys would take more space than a service has for them. Nothing was changed; delete some."""


class LocksFullError(Exception):
    """The names of locks, or those of jobs, would take more space than a service has for them. Nothing was changed."""


class LockTimeoutError(TimeoutError):
    """The lock was not acquired within its `timeout`."""
