"""Keeps one attempt at a transaction from dropping the expiry of a key that it has read.

A key's expiry changes only with its revision, so the commit's validation also covers what the reads have reported here.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from types import EllipsisType

from pyraft.service.kv.expiry import KEEP, Keep
from pyraft.service.store.commits import Write

Ttl = float | Keep | EllipsisType | None
"""The `ttl` of a transaction's write. The ellipsis means that the caller has not passed one."""


class Expiries:
    """What an attempt knows about the expiry of keys, and what its writes say about it.

    Most attempts meet no expiry and have no such object. `writes` are those made before it was needed.
    """

    def __init__(self, writes: Mapping[str, Write]) -> None:
        self.expiring: set[str] = set()
        """The fetched keys that expire."""
        self.is_complete = True
        """False if a node has answered that cannot tell which keys expire."""
        self._stated = {key: length for key, (value, length, _) in writes.items() if value is not None}
        """The length of the last lease that a write has given a key; 0 for none."""
        self._seen: set[str] = set()
        self._kept: set[str] = set()
        self._dropped: set[str] = set()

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
        elif ttl is ... and key in self._seen and self._stated.get(key, key in self.expiring):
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

    def retimed(self, writes: Mapping[str, Write]) -> set[str]:
        """Return the fetched keys whose write gives them a new expiry, or may end one."""
        return {
            key
            for key, (_, length, _) in writes.items()
            if length or (key not in self._kept and (key in self.expiring or not self.is_complete))
        }

    def keys_to_keep(self, fetched: Container[str]) -> set[str]:
        """Return the written keys whose stored lease must stay, except those that are known to have none."""
        return {key for key in self._kept if key in self.expiring or key not in fetched or not self.is_complete}
