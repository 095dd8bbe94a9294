"""Keeps fencing tokens rising, even after all volumes were rolled back to an earlier state.

Such a rollback looks like a restart, and loses the latest tokens. But it forces an election, and the wall clock has
advanced. So from protocol version 3 on, each term logs a clock reading as the minimum token (the floor) before it
issues any. Revisions stay as they are, because a change of leader must not end a watch.

Clocks are in microseconds since 1970. `Floor.after` is a stored format: later releases replay the log.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

FLOOR_LEVEL: Final = 3
MAX_CLOCK: Final = 2**63 - 1

Clock = Annotated[int, msgspec.Meta(ge=0, le=MAX_CLOCK)]

_SECOND: Final = 1_000_000
_LATEST_CLOCK: Final = 8 * 10**15
"""The year 2223. Tokens do not follow a later clock, so that they fit the 53 bits that JSON holds exactly."""
_SLOWER: Final = 10
"""Tokens that are ahead of the clock rise so many times slower than the clock, which therefore catches up."""
_LONGEST_SKIP: Final = 10**12
"""Leaders whose clocks are decades apart would otherwise use up the tokens by taking turns."""


class Floor(msgspec.Struct, frozen=True, array_like=True):
    """The last clock that was logged, its term, and the token that the count went on from."""

    term: int = 0
    clock: int = 0
    token: int = 0

    def after(self, term: int, clock: int, last_token: int) -> Floor:
        """Return the floor of a new term. With right clocks its token is `clock`."""
        if clock > self.clock:
            # A wrong clock, or PYRAFT_EPOCH, may have put the tokens ahead. They must rise with the time even then.
            skipped_to = self.token + min((clock - self.clock) // _SLOWER, _LONGEST_SKIP)
        else:
            # Nothing tells how much time has passed. The fraction makes two starts from one copy differ.
            skipped_to = last_token + _SECOND + clock % _SECOND
        return Floor(term, clock, max(last_token, skipped_to, clock if clock <= _LATEST_CLOCK else 0))
