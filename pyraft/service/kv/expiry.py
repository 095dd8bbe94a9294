"""Defines `KEEP`, the `ttl` of a write that changes only the value of a key."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum
from typing import Final

from pyraft.host import VersionError


class Keep(Enum):
    """The type of `KEEP`."""

    KEEP = "KEEP"

    def __repr__(self) -> str:
        return "KEEP"


KEEP: Final = Keep.KEEP
"""Pass this as `ttl` to leave a key's expiry as it is. A key that has none, or does not exist, is permanent."""


@contextmanager
def explaining_keep() -> Iterator[None]:
    """Name `ttl=KEEP` as the cause if the cluster's protocol version refuses the block's write."""
    try:
        yield
    except VersionError as error:
        raise VersionError(
            "nothing is written, because `ttl=KEEP` needs protocol version 4: start this release of pyraft on all "
            "nodes, then run `pyraft upgrade`. Until then, pass `ttl` as seconds or None"
        ) from error
