"""Keeps one attempt at a transaction from dropping the expiry of a key that it has read.

A key's expiry changes only with its revision, so the commit's validation also covers what the reads have reported here.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import EllipsisType

from pyraft.service.calls.lease_time import milliseconds
from pyraft.service.kv.expiry import KEEP, Keep

Ttl = float | Keep | EllipsisType | None
"""The `ttl` of a transaction's write. The ellipsis means that the caller has not passed one."""


def length_of(ttl: Ttl) -> int:
    """Return the milliseconds of the lease that `ttl` begins, or 0 for none. Raises TypeError and ValueError."""
    return 0 if ttl is ... or ttl is None or ttl is KEEP else milliseconds("ttl", ttl)


class Expiries:
    """What an attempt knows about the expiry of keys, and what its writes say about it."""

    __slots__ = ("_dropped", "_kept", "_seen", "_stated", "_stored")

    def __init__(self) -> None:
        self._stored: dict[str, bool] = {}
        """For each fetched key, whether it expires. A key is absent if its node could not tell."""
        self._stated: dict[str, int] = {}
        """The length of the last lease that a write has stated for a key; 0 for `ttl=None`."""
        self._seen: set[str] = set()
        """The keys that the transaction's function has read."""
        self._kept: set[str] = set()
        self._dropped: set[str] = set()

    def note_fetched(self, keys: list[str], expiring: list[str]) -> None:
        """Note that, of the stored `keys`, only the `expiring` ones expire."""
        for key in keys:
            self._stored[key] = False
        for key in expiring:
            self._stored[key] = True

    def note_reads(self, keys: Iterable[str]) -> None:
        """Note that the transaction's function has read `keys`."""
        self._seen.update(keys)

    def note_set(self, key: str, ttl: Ttl, length: int) -> int:
        """Note a write whose `ttl` has this `length`, and return the length of the lease to send."""
        self.note_delete(key)
        if ttl is KEEP:
            if key in self._stated:
                return self._stated[key]
            self._kept.add(key)
        elif ttl is ... and key in self._seen and self._stated.get(key, self._stored.get(key)):
            self._dropped.add(key)
        else:
            self._stated[key] = length
        return length

    def note_delete(self, key: str) -> None:
        """Note that an earlier write of `key` is void."""
        self._kept.discard(key)
        self._dropped.discard(key)

    def check_none_dropped(self) -> None:
        """Raise ValueError if a write would make a key permanent without saying so."""
        if self._dropped:
            raise ValueError(
                f"the transaction has no effect: it reads the key {min(self._dropped)!r}, which expires, and writes it "
                "without a ttl. Pass `ttl=KEEP` to leave its expiry as it is, `ttl=None` to make it permanent, or the "
                "seconds of a new one"
            )

    def keys_to_keep(self) -> set[str]:
        """Return the written keys whose stored lease must stay, except those that are known to have none."""
        return self._kept and {key for key in self._kept if self._stored.get(key, True)}
