"""Describes the data of an entry, as its commands if `pyraft.io.Requests` has proposed it."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress

from pyraft import MisuseError
from pyraft.io import Requests
from raftpb.message import Entry
from rafttest.view.timeline import quote_start


def describe_commands(data: bytes) -> str:
    """Return the commands in `data` as Python would print them. Other data is quoted."""
    try:
        return ", ".join(Requests.commands(Entry(data=data), _decode_to_texts))
    except MisuseError:
        return quote_start(data)


def _decode_to_texts(payload: bytes) -> Sequence[str]:
    """Try JSON and MessagePack, which run no code. Nothing tells which encoding the loop has used."""
    for decode in (json.loads, _from_msgpack):
        with suppress(ValueError, TypeError, RecursionError, ImportError):
            if isinstance(commands := decode(payload), list):
                return [repr(command) for command in commands]
    return [quote_start(payload)]


def _from_msgpack(payload: bytes) -> object:
    from msgspec import DecodeError, msgpack  # An optional dependency.

    try:
        return msgpack.decode(payload)
    except (DecodeError, OverflowError):
        return None
