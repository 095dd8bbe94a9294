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


class ContentionError(Exception):
    """Others changed what a transaction had read, until its time was over. Nothing was changed; it may be tried again.

    `key`: the key, or the prefix, of the last conflict.
    """

    def __init__(self, key: str, seconds: float) -> None:
        super().__init__(key, seconds)
        self.key = key
        self.seconds = seconds

    def __str__(self) -> str:
        return f"the transaction has not had its turn at {self.key!r} within {self.seconds:g} s, and has no effect"


class TransactionTooLargeError(ValueError):
    """A transaction reads or writes more than one may. Nothing was changed; divide it."""


class StoredValueError(Exception):
    """A stored value does not fit the type of its table. `key`: the whole key, with the table's prefix."""

    def __init__(self, key: str, problem: str) -> None:
        super().__init__(key, problem)
        self.key = key
        self.problem = problem

    def __str__(self) -> str:
        return f"the value of the key {self.key!r} does not fit its table: {self.problem}"


class UnknownFieldsError(Exception):
    """A transaction would lose fields that this program does not know, or could give them to the wrong record. Nothing
    was changed. `key`: the whole key that was written. `fields`: the stored names of these fields.
    """

    def __init__(self, key: str, fields: tuple[str, ...], problem: str) -> None:
        super().__init__(key, fields, problem)
        self.key = key
        self.fields = fields
        self.problem = problem

    def __str__(self) -> str:
        names = ", ".join(map(repr, self.fields))
        return f"the key {self.key!r} is not written, because this program does not know {names}: {self.problem}"
