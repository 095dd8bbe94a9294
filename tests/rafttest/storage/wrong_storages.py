"""Storages that give the core what it must not get, each in one way."""

from pyraft import MemoryStorage, Ready, UnavailableError
from raftpb import ConfState, Entry, HardState, Snapshot


class SavedMemory:
    """A MemoryStorage with the calls by which the suite writes."""

    def __init__(self) -> None:
        self.log = MemoryStorage()

    def save(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self.log.apply_snapshot(ready.snapshot)
        self.log.append(ready.entries)
        if ready.hard_state is not None:
            self.log.set_hard_state(ready.hard_state)

    def keep_snapshot(self, index: int, conf_state: ConfState, data: bytes) -> None:
        self.log.create_snapshot(index, conf_state, data)
        if index > self.log.first_index():
            self.log.compact(index - 1)

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self.log.initial_state()

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        return self.log.entries(lo, hi, max_size)

    def term(self, index: int, /) -> int:
        return self.log.term(index)

    def first_index(self) -> int:
        return self.log.first_index()

    def last_index(self) -> int:
        return self.log.last_index()

    def snapshot(self) -> Snapshot:
        return self.log.snapshot()


class EmptyAfterSnapshot(SavedMemory):
    """Knows no last index where there are no entries."""

    def last_index(self) -> int:
        return self.log.last_index() if self.log.last_index() >= self.log.first_index() else 0


class TermForgotten(SavedMemory):
    """Does not know the term of the last entry that was compacted."""

    def term(self, index: int, /) -> int:
        return self.log.term(index) if index >= self.log.first_index() else 0


class NoLimit(SavedMemory):
    """Returns all that is asked for, however large."""

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        return self.log.entries(lo, hi, 1 << 62)


class NothingFits(SavedMemory):
    """Returns nothing where the first entry is too large: the core would ask for ever."""

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        found = self.log.entries(lo, hi, max_size)
        return found if sum(entry.encoded_size() for entry in found) <= max_size else []


class EmptyBehindTheEnd(SavedMemory):
    """Returns what there is instead of an error."""

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        try:
            return self.log.entries(lo, hi, max_size)
        except UnavailableError:
            return []


class TailKept(SavedMemory):
    """Appends what is new, and keeps entries that another leader has replaced."""

    def save(self, ready: Ready) -> None:
        new = [entry for entry in ready.entries if entry.index > self.log.last_index()]
        super().save(Ready(entries=new, hard_state=ready.hard_state, snapshot=ready.snapshot))


class FirstConfiguration(SavedMemory):
    """Returns no configuration at the start."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self.log.initial_state()[0], ConfState()


WRONG_STORAGES = {
    EmptyAfterSnapshot: "bounds",
    TermForgotten: "terms",
    NoLimit: "size limit",
    NothingFits: "size limit",
    EmptyBehindTheEnd: "errors",
    TailKept: "bounds",
    FirstConfiguration: "initial state",
}
