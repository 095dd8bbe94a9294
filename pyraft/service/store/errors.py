"""Errors of keys and locks. `HistoryLostError` and `LockLostError` are those of `pyraft.blocks`."""

from __future__ import annotations


class ConflictError(Exception):
    """A conditional write failed, because the key's revision differs from `if_revision`. Nothing was changed.

    Attributes:
        key: The key that you tried to change.
        expected: The revision that you passed as `if_revision`.
        revision: The key's actual revision, or 0 if the key does not exist.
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
    """The write would exceed the service's memory limit for keys. Nothing was changed. Delete keys to make room."""


class LocksFullError(Exception):
    """The service has reached its memory limit for locks or for jobs. Nothing was changed."""


class LockTimeoutError(TimeoutError):
    """The lock was not acquired within its `timeout`."""


class ContentionError(Exception):
    """A transaction kept conflicting with other writes until its timeout. Nothing was changed, so you can retry it.

    Attributes:
        key: The key or prefix of the last conflict.
        seconds: The timeout that has passed.
    """

    def __init__(self, key: str, seconds: float) -> None:
        super().__init__(key, seconds)
        self.key = key
        self.seconds = seconds

    def __str__(self) -> str:
        return f"the transaction kept conflicting at {self.key!r} for {self.seconds:g} s, and has no effect"


class TransactionTooLargeError(ValueError):
    """A transaction reads or writes more than its limits allow. Nothing was changed. Split it into smaller ones."""


class StoredValueError(Exception):
    """A stored value does not match the type of its table. Correct the model, or replace the value.

    Attributes:
        key: The full key, including the table's prefix.
    """

    def __init__(self, key: str, problem: str) -> None:
        super().__init__(key, problem)
        self.key = key
        self.problem = problem

    def __str__(self) -> str:
        return f"the value of the key {self.key!r} does not fit its table: {self.problem}"


class UnknownFieldsError(Exception):
    """A record has fields that your model lacks, and the write could lose them or attach them to the wrong record.

    Nothing was changed. To keep the fields, write the object that you read, or mark your copy with `copy_of`. To drop
    them, call `tx.delete` for the key before `tx.set`.

    Attributes:
        key: The full key that you tried to write, including the table's prefix.
        fields: The stored names of the fields that the model lacks.
    """

    def __init__(self, key: str, fields: tuple[str, ...], problem: str) -> None:
        super().__init__(key, fields, problem)
        self.key = key
        self.fields = fields
        self.problem = problem

    def __str__(self) -> str:
        names = ", ".join(map(repr, self.fields))
        return (
            f"the key {self.key!r} is not written, because this program does not know {names}: {self.problem}. "
            "If no program uses a field any more, name it in `Table(..., removed=[...])`"
        )
