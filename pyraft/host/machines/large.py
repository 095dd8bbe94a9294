"""LargeDict: a dict that can be frozen for a snapshot without being copied.

    no snapshot in progress    all items are in one dict
    capture()                  that dict is frozen; changes and new keys go to two other dicts
    close()                    the changes are merged back, a few with each added or deleted key

Capturing takes the same time at any size. Memory grows by the changes made while a snapshot is written, and by the
values that are looked up meanwhile: their containers are copied, because the caller may change them in place.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator, MutableMapping
from operator import is_
from typing import Any, Final, Generic, TypeVar, cast

K = TypeVar("K")
V = TypeVar("V")

_MERGED_PER_WRITE: Final = 16
_MAPPINGS: Final = frozenset({dict, defaultdict, OrderedDict, Counter})
_SEQUENCES: Final = frozenset({list, deque})
_CONTAINERS: Final = _MAPPINGS | _SEQUENCES | {set, bytearray}
"""The types that a lookup copies while the dict is captured. It also looks into tuples."""


class _Gone:
    """The type of the marker for a deleted key."""


_GONE: Final = _Gone()


class LargeDict(MutableMapping[K, V]):
    """A dictionary for large in-memory states, which can be captured for a snapshot without being copied.

    It keeps the order of a dict. While it is captured, a lookup copies the built-in containers of that value and those
    of `collections`, so you may change them in place. Look a value up in each request, and keep no reference to it.
    Never change an object of another class in place; assign a new one.

    Example:
        ```python
        names = LargeDict()
        names["ada"] = 1
        captured = names.capture()
        names["ada"] = 2
        assert list(captured.items()) == [("ada", 1)]
        captured.close()
        ```
    """

    def __init__(self) -> None:
        self._pairs: dict[K, V] = {}
        self._changes: dict[K, V | _Gone] = {}
        """New values and deletions for keys of `_pairs`."""
        self._added: OrderedDict[K, V] = OrderedDict()
        """The items that follow those of `_pairs`."""
        self._unshared: set[K] = set()
        """The keys that were assigned since the last capture, so that no capture has their values."""
        self._captures = 0
        self._length = 0

    def __getitem__(self, key: K) -> V:
        place = self._added if key in self._added else self._changes if key in self._changes else self._pairs
        value = place[key]
        if value is _GONE:
            raise KeyError(key)
        if self._captures and key not in self._unshared and _is_copied(value):
            value = self[key] = _copied(value)
        return value  # type: ignore[return-value]  # `cast` would add a third to the time of a lookup

    def __contains__(self, key: object) -> bool:
        return key in self._added or (key in self._pairs and self._changes.get(key) is not _GONE)

    def __setitem__(self, key: K, value: V) -> None:
        if not (self._captures or self._changes or self._added):
            self._pairs[key] = value
            self._length = len(self._pairs)
            return
        is_new = key not in self
        self._length += is_new
        if is_new or key in self._added:
            self._added[key] = value
        elif self._captures:
            self._changes[key] = value
        else:
            self._pairs[key] = value
            self._changes.pop(key, None)
        if self._captures:
            self._unshared.add(key)
        elif is_new:  # like a dict, it can be iterated while values are replaced
            self._merge(_MERGED_PER_WRITE)

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        self._length -= 1
        if key in self._added:
            del self._added[key]
        else:
            self._changes[key] = _GONE
        if not self._captures:
            self._merge(_MERGED_PER_WRITE)

    def __len__(self) -> int:
        return self._length

    def clear(self) -> None:
        """Delete all items at once. A snapshot that is being written still sees the old items."""
        self._pairs, self._changes, self._added, self._length = {}, {}, OrderedDict(), 0

    def __iter__(self) -> Iterator[K]:
        return (key for key, _ in _pairs(self._pairs, self._changes, self._added))

    def __getstate__(self) -> dict[str, Any]:
        """Return the attributes that every release reads, since a snapshot may hold a pickled `LargeDict`."""
        state = {name: value for name, value in vars(self).items() if name not in ("_added", "_unshared")}
        return state | {"_pairs": dict(_pairs(self._pairs, self._changes, self._added)), "_changes": {}, "_captures": 0}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        LargeDict.__init__(self)
        pairs = state["_pairs"] | state["_changes"]  # Stored pickles may have changes, also for new keys.
        self._pairs = {key: value for key, value in pairs.items() if not isinstance(value, _Gone)}
        self._length = len(self._pairs)

    def capture(self) -> CapturedDict[K, V]:
        """Return a view that later changes do not reach. It copies no value, so it is fast."""
        if not self._captures:
            self._merge(len(self._changes) + len(self._added))
        self._captures += 1
        self._unshared = set()
        return CapturedDict(self, self._pairs, self._changes.copy(), self._added.copy())

    def release(self) -> None:
        """Record that a view returned by `capture` is no longer in use. `CapturedDict.close` calls this method."""
        self._captures -= 1
        if not self._captures:
            self._unshared = set()

    def _merge(self, count: int) -> None:
        for _ in range(min(count, len(self._changes) + len(self._added))):
            key, value = self._changes.popitem() if self._changes else self._added.popitem(last=False)
            if value is _GONE:
                del self._pairs[key]
            else:
                self._pairs[key] = cast(V, value)


class CapturedDict(Generic[K, V]):
    """A frozen view of a `LargeDict`, as returned by `LargeDict.capture`.

    You may call `items` in any thread, but must call `close` on the event loop.
    """

    def __init__(
        self, owner: LargeDict[K, V], pairs: dict[K, V], changes: dict[K, V | _Gone], added: dict[K, V]
    ) -> None:
        """Do not call this directly; use `LargeDict.capture`."""
        self._owner: LargeDict[K, V] | None = owner
        self._pairs = pairs
        self._changes = changes
        self._added = added

    def items(self) -> Iterator[tuple[K, V]]:
        """Yield each key and value that the `LargeDict` held when this view was captured."""
        return _pairs(self._pairs, self._changes, self._added)

    def close(self) -> None:
        """Release this view, so that the `LargeDict` no longer has to preserve the captured items."""
        if self._owner is not None:
            self._owner.release()
            self._owner = None


def _copied(value: Any) -> Any:
    """Copy the containers of `value`. Other objects keep their identity, and need not be copyable.

    Nothing here recurses, since a RecursionError would stop just the node that is making a snapshot.
    """
    copies: dict[int, Any] = {}
    unfilled: list[Any] = []
    result = _shallow_copy(value, copies, unfilled)
    while unfilled:
        new = unfilled.pop()
        if type(new) in _MAPPINGS:
            for key, one in list(new.items()):
                if _is_copied(one):
                    new[key] = _shallow_copy(one, copies, unfilled)
        elif type(new) in _SEQUENCES:
            items = [_shallow_copy(one, copies, unfilled) if _is_copied(one) else one for one in new]
            new.clear()
            new.extend(items)
    return result


def _shallow_copy(value: Any, copies: dict[int, Any], unfilled: list[Any]) -> Any:
    """Copy `value` down to its first mutable containers, which keep their items and are appended to `unfilled`.

    `copies` has the copies by the ids of their originals, which preserves cycles and shared parts.
    """
    stack = [value]
    while stack:
        one = stack.pop()
        if id(one) in copies:
            continue
        if not isinstance(one, tuple):
            copies[id(one)] = new = one.copy()
            unfilled.append(new)
        elif missing := [item for item in one if _is_copied(item) and id(item) not in copies]:
            stack += (one, *missing)
        else:
            items = [copies.get(id(item), item) for item in one]
            copies[id(one)] = one if all(map(is_, items, one)) else tuple.__new__(type(one), items)
    return copies[id(value)]


def _is_copied(value: object) -> bool:
    kind = type(value)
    return kind in _CONTAINERS or kind is tuple or (isinstance(value, tuple) and hasattr(kind, "_make"))  # a named one


def _pairs(pairs: dict[K, V], changes: dict[K, V | _Gone], added: dict[K, V]) -> Iterator[tuple[K, V]]:
    for key, value in pairs.items():
        if (changed := changes.get(key, value)) is not _GONE:
            yield key, cast(V, changed)
    yield from added.items()
