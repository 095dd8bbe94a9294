"""Backups: all keys in a file, and back.

Each line is a key with its value, `{"key": "a", "value": "1"}`, in order of the keys.
"""

from __future__ import annotations

import json
import os
from argparse import Namespace
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from ..client import (
    HistoryLostError,
    Once,
    ProtocolError,
    RefusedError,
    UnavailableError,
    UnknownOutcomeError,
    write_all,
)
from ..json_bytes import from_bytes, to_bytes
from .cluster import Cluster
from .output import Output

_BATCH_KEYS: Final = 100
_BATCH_CHARACTERS: Final = 1 << 18
"""Of lines that are written in one transaction; a longer line is written by itself."""


async def backup(cluster: Cluster, options: Namespace, output: Output) -> bool:
    """Write all keys, as of one revision, to a file that is complete or not there."""

    async def read(node: int) -> tuple[int, dict[bytes, bytes]]:
        try:
            return await cluster.client.read_all(node)
        except HistoryLostError as error:  # to be tried again
            raise UnavailableError("the store changes more quickly than it can be read") from error

    revision, values = await cluster.ask(read)
    part = options.file.with_name(f"{options.file.name}.part")
    with part.open("w", encoding="utf-8") as file:
        for key in sorted(values):
            file.write(json.dumps({"key": from_bytes(key), "value": from_bytes(values[key])}) + "\n")
        file.flush()
        os.fsync(file.fileno())
    part.replace(options.file)
    output.show({"revision": revision, "keys": len(values)}, f"{len(values)} keys, as of revision {revision}")
    return True


async def restore(cluster: Cluster, options: Namespace, output: Output) -> bool:
    """Write the keys of a backup; other keys stay. It can be repeated if it was cut short."""
    with options.file.open(encoding="utf-8") as file:  # it may be a pipe, which can be read once
        batches = list(_batches(file))  # all of it is a backup
    count = 0
    for pairs in batches:
        try:
            await cluster.write(partial(_write, cluster, pairs))
        except (RefusedError, ProtocolError) as error:
            if not count:
                raise
            raise UnknownOutcomeError(f"{count} keys were written, and the others not: {error}") from error
        count += len(pairs)
    output.show({"keys": count}, f"{count} keys")
    return True


async def _write(cluster: Cluster, pairs: dict[bytes, bytes], node: int, once: Once) -> None:
    if len(pairs) > 1:
        await cluster.client.transact(node, write_all(pairs), once=once)
        return
    for key, value in pairs.items():  # a value of the largest size is too large for a transaction
        await cluster.client.put(node, key, value, once=once)


def _batches(lines: Iterable[str]) -> Iterator[dict[bytes, bytes]]:
    """Return the pairs in `lines`, as many at a time as go into a transaction. Raises RefusedError."""
    pairs: dict[bytes, bytes] = {}
    size = 0
    for number, line in enumerate(lines, 1):
        try:
            said = json.loads(line)
            key, value = to_bytes(said["key"]), to_bytes(said["value"])
        except (ValueError, KeyError, TypeError):
            raise RefusedError(f"expected a backup, got something else in line {number}") from None
        if pairs and (len(pairs) == _BATCH_KEYS or size + len(line) > _BATCH_CHARACTERS):
            yield pairs
            pairs, size = {}, 0
        pairs[key] = value
        size += len(line)
    if pairs:
        yield pairs
