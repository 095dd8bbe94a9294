"""Rules: when a request that has failed is skipped. They do no I/O.

An exception does not show whether its cause is local. A member on which the request has not failed may have
acknowledged it, so a majority's word is not enough: a request is skipped only if no member has run it, or ever will.

1. A member on which a request fails undoes it, and **marks** it on its disk. It does not if the entry was in its log
   when it started, because an earlier program may have run it. Then it stops, as for any other exception.
2. A member runs a marked request only after a **verdict** to run it, whatever program it has by then.
3. While it waits, and its program fails at the request, it **announces** the mark.
4. Whoever sees that all members announce a request proposes to skip it. Whoever has passed a request that another one
   announces, or has a program that no longer fails at its own mark, proposes to run it.
5. The first verdict in the log counts. A member that is to run the request, and fails again, stops.

An announcement may be old, but its mark still binds: so at a verdict to skip, nobody has run the request.

The one exception is a learner that the operator removes meanwhile. Rule 4 leaves it out, because it will never serve
again, provided that it cannot have acknowledged anything: no request from the failed one on has come through it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from pyraft.host.base.verdicts import Verdict, index_of


class Rules:
    """One member's part, for one run of its process."""

    def __init__(self, marks: Iterable[int], last_at_start: int) -> None:
        """Begin with the `marks` on the disk, and the last index of the log."""
        self.marks = frozenset(marks)
        """The keys of the requests that wait for a verdict when they are reached."""
        self.waits_for = 0
        """The key of the request whose verdict is awaited; 0 if there is none."""
        self._fails = False
        self._last_at_start = last_at_start

    @property
    def announcement(self) -> int:
        """The key to announce; 0 for none."""
        return self.waits_for if self._fails else 0

    def may_mark(self, key: int) -> bool:
        """Return True if a request that has failed without a mark may get one; otherwise the member stops."""
        return index_of(key) > self._last_at_start

    def wait(self, key: int, *, fails: bool) -> None:
        """Event: the mark of `key` is durable, and this program `fails` at the request, or not."""
        self.marks |= {key}
        self.waits_for, self._fails = key, fails

    def end(self, key: int) -> None:
        """Event: the first verdict on `key` is known."""
        self.marks -= {key}
        self.waits_for = 0

    def lacking(self, others: Mapping[int, int]) -> list[int]:
        """Return those of the other members that do not announce the request which is waited for."""
        return sorted(id for id, key in others.items() if key != self.waits_for)

    def proposals(self, next_key: int, others: Mapping[int, int]) -> list[Verdict]:
        """Return the verdicts to propose. `next_key`: this member has passed all requests below it. `others`: what each
        other member announces, learners too.
        """
        found = [Verdict(key, skips=False) for key in sorted({*others.values()}) if 0 < key < next_key]
        if self.waits_for and not self._fails:
            found.append(Verdict(self.waits_for, skips=False))
        elif self.waits_for and not self.lacking(others):
            found.append(Verdict(self.waits_for, skips=True))
        return found
