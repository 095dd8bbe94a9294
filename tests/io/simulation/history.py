"""History: what the clients of examples/own_loop were told, and what its nodes have applied."""

from __future__ import annotations

from rafttest.linearizability import Get, KeyValue, Operation, Put, check
from rafttest.seeds.violation import demand


class History:
    """Each put has a value of its own, which is named by its tag. The methods raise Violation."""

    def __init__(self) -> None:
        self.puts: dict[int, Operation] = {}
        """By tag. All attempts with one request id are one operation."""
        self.gets: list[Operation] = []
        self.refused: set[int] = set()
        """The puts of which every attempt has ended with `may_still_happen=False`."""
        self.index_of: dict[int, int] = {}
        """By tag, the entry that has carried out a put."""
        self._tags_at: dict[int, list[int]] = {}

    def began_put(self, key: bytes, tag: int, now: float) -> None:
        self.puts[tag] = Operation(Put(key, tag), None, now)

    def acknowledged_put(self, tag: int, now: float) -> None:
        put = self.puts[tag]
        self.puts[tag] = Operation(put.call, None, put.begin, min(put.end, now))

    def answered_get(self, key: bytes, tag: int | None, begin: float, end: float) -> None:
        self.gets.append(Operation(Get(key), tag, begin, end))

    def applied(self, id: int, index: int, tags: list[int]) -> None:
        """Check the values that an entry has changed on node `id`."""
        expected = self._tags_at.setdefault(index, tags)
        lost = [tag for tag in expected if tag not in tags and not self.puts[tag].is_open()]
        demand(not lost, "acknowledged-writes", f"node {id} has lost the acknowledged writes {lost} at index {index}")
        for tag in tags:
            first = self.index_of.setdefault(tag, index)
            demand(first == index, "applied-once", f"node {id} applies write {tag} at {index}, after {first}")

    def check(self) -> None:
        """Check the whole history, at the end of a run."""
        shown = sorted(self.refused & self.index_of.keys())
        demand(not shown, "refused-writes", f"the writes {shown[:5]} were said to have no effect, and were applied")
        read = {get.result for get in self.gets}
        # A put that was neither answered nor read explains nothing, and doubles the search.
        puts = [put for tag, put in self.puts.items() if tag in read or not put.is_open()]
        finding = check(KeyValue(), [*puts, *self._innermost_gets()])
        demand(bool(finding), "linearizable", f"{finding.verdict.value}: {finding.done[-2:]}, then {finding.stuck[:4]}")

    def _innermost_gets(self) -> list[Operation]:
        """Leave out a get that encloses another with the same result: it can happen at the same moment."""
        kept = []
        latest_begin: dict[object, float] = {}
        for get in sorted(self.gets, key=lambda get: (get.end, -get.begin)):
            if get.begin > latest_begin.get((get.call, get.result), -1.0):
                latest_begin[get.call, get.result] = get.begin
                kept.append(get)
        return kept
