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
"""When tokens are ahead of the clock, they rise this many times slower than it, so that the clock catches up."""
_LONGEST_SKIP: Final = 10**12
"""Maximum token increase for elapsed time. Without it, alternating leaders whose clocks are decades apart would exhaust
the tokens.
"""


class Floor(msgspec.Struct, frozen=True, array_like=True):
    """The last logged clock reading, the term that logged it, and the token from which counting continued."""

    term: int = 0
    clock: int = 0
    token: int = 0

    def after(self, term: int, clock: int, last_token: int) -> Floor:
        """Return the floor for a new term. If the clocks are correct, the floor's token equals `clock`."""
        if clock > self.clock:
            # A wrong clock or PYRAFT_EPOCH may have put the tokens ahead of the clock. They must still rise over time.
            skipped_to = self.token + min((clock - self.clock) // _SLOWER, _LONGEST_SKIP)
        else:
            # The elapsed time is unknown. Adding the clock's microseconds gives different tokens to two starts from the
            # same backup.
            skipped_to = last_token + _SECOND + clock % _SECOND
        return Floor(term, clock, max(last_token, skipped_to, clock if clock <= _LATEST_CLOCK else 0))
