"""The rules that decide whether a failed request is skipped. This module does no I/O.

An exception does not show whether its cause is local. A member on which the request succeeded may have acknowledged it,
so a majority is not enough: a request is skipped only if no member has run it, or ever will.

1. A member on which a request fails undoes it and **marks** it on disk. If the entry was already in its log at startup,
   an earlier program may have run it, so the member stops instead, as for any other exception.
2. A member runs a marked request only after a **verdict** (a log entry) says so, even if its program has changed.
3. While it waits for the verdict and its program fails on the request, it **announces** the mark.
4. A member that sees all members announce a request proposes to skip it. A member that has already applied a request
   that another announces, or whose program no longer fails on its marked request, proposes to run it.
5. The first verdict in the log wins. A member that is told to run the request and fails again stops.

An announcement may be stale, but its mark is still binding. So a verdict to skip implies that nobody ran the request.

The one exception is a learner that the operator removes meanwhile. Rule 4 ignores it, because it will never serve
again, provided that it cannot have acknowledged anything: no request from the failed one onward came through it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from pyraft.host.base.verdicts import Verdict, index_of


class Rules:
    """One member's state in the skipping protocol, for one process run. A key identifies a request in the log."""

    def __init__(self, marks: Iterable[int], last_at_start: int) -> None:
        """Start from the `marks` on disk and the log's last index at startup."""
        self.marks = frozenset(marks)
        """The keys of the marked requests, which need a verdict before they are run or skipped."""
        self.waits_for = 0
        """The key of the request whose verdict is awaited; 0 if there is none."""
        self._fails = False
        self._last_at_start = last_at_start

    @property
    def announcement(self) -> int:
        """The key of the failed request to announce; 0 for none."""
        return self.waits_for if self._fails else 0

    def may_mark(self, key: int) -> bool:
        """Return True if the failed request `key` may be marked. If not, the member must stop."""
        return index_of(key) > self._last_at_start

    def wait(self, key: int, *, fails: bool) -> None:
        """Start waiting for a verdict on `key`, whose mark is durable. `fails` says whether this program fails on
        it.
        """
        self.marks |= {key}
        self.waits_for, self._fails = key, fails

    def end(self, key: int) -> None:
        """Stop waiting, because the first verdict on `key` is known."""
        self.marks -= {key}
        self.waits_for = 0

    def lacking(self, others: Mapping[int, int]) -> list[int]:
        """Return the ids in `others` that have not announced the request which this member waits on."""
        return sorted(id for id, key in others.items() if key != self.waits_for)

    def proposals(self, next_key: int, others: Mapping[int, int]) -> list[Verdict]:
        """Return the verdicts to propose.

        This member has applied all requests below `next_key`. `others` has the key that each other member announces,
        including learners.
        """
        found = [Verdict(key, skips=False) for key in sorted({*others.values()}) if 0 < key < next_key]
        if self.waits_for and not self._fails:
            found.append(Verdict(self.waits_for, skips=False))
        elif self.waits_for and not self.lacking(others):
            found.append(Verdict(self.waits_for, skips=True))
        return found
