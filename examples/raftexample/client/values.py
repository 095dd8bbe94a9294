"""The values that the client takes and returns, and the functions that build or apply them."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyraft.util.arguments import check_type

from ..json_bytes import from_bytes

Key = str | bytes


class Once(NamedTuple):
    """An idempotency key. A write that is resent with the same key, through any node, is applied only once."""

    session: int
    """The session ID from `Client.register`."""
    number: int
    """The write's number within the session: 1, 2, 3 and so on, or with gaps. Once write 65 is applied, write 1 is
    refused. Reusing a number for a different write raises RefusedError.
    """


class Found(NamedTuple):
    """A key with its value, and the revision at which it was written."""

    key: bytes
    value: bytes
    revision: int


class Page(NamedTuple):
    """One page of sorted keys as of `revision`. The next page starts after the key `after`; None on the last page."""

    revision: int
    found: list[Found]
    after: bytes | None


class Changes(NamedTuple):
    """The changes of one revision under a watch's prefix, by key. None means deleted.

    To resume the watch later, start from `revision + 1`.
    """

    revision: int
    changes: dict[bytes, bytes | None]


class Export(NamedTuple):
    """Keys with their values as of `revision`, the time to live of each lease, and the lease of each key with one."""

    revision: int
    values: dict[bytes, bytes]
    ttls: dict[int, int]
    lease_of: dict[bytes, int]
    revisions: dict[bytes, int | None]
    """The revision of each key; None from a node of 0.19."""
    cluster_id: str


@dataclass(frozen=True)
class NodeStatus:
    """The status that a node reports about itself."""

    id: int
    role: str
    term: int
    leader: int
    commit: int
    applied: int
    first_index: int
    digest: str
    members: tuple[int, ...]
    voters: tuple[int, ...]


def write_all(
    writes: Mapping[bytes, bytes | None], conditions: Sequence[Mapping[str, object]] = ()
) -> dict[str, object]:
    """Return the transaction that writes several values, and deletes the keys that have None."""
    do = [
        {"delete": from_bytes(key)} if value is None else {"put": from_bytes(key), "value": from_bytes(value)}
        for key, value in writes.items()
    ]
    return {"if": list(conditions), "do": do}


def encode_transaction(transaction: Mapping[str, object]) -> bytes:
    """Return a transaction as compact JSON, because a node limits the body. Raises TypeError."""
    check_type("the transaction", transaction, Mapping, "a dict")
    text = json.dumps(dict(transaction), ensure_ascii=False, separators=(",", ":"))
    return text.encode(errors="backslashreplace")  # Only a lone surrogate is escaped, for the node to refuse.


def apply_changes(values: dict[bytes, bytes], changes: Mapping[bytes, bytes | None]) -> None:
    """Apply the `changes` from a watch to the local copy `values`."""
    for key, value in changes.items():
        if value is None:
            values.pop(key, None)
        else:
            values[key] = value
