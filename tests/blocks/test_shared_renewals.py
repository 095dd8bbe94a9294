"""Holders that have begun at scattered moments renew together, so that their renewals share commits."""

import asyncio
from random import Random

import virtual_time

from pyraft.blocks import Held, keep_renewed, now


def test_renewals_are_sent_at_shared_moments_and_never_later_than_after_a_third_of_the_lease():
    renewals = []

    async def hold(began):
        async def renew():
            renewals.append((began, now()))
            return False

        await asyncio.sleep(began)
        await keep_renewed(Held("lease", 1, now() + 30), renew, 30, ())

    async def main():
        random = Random(1)
        await asyncio.gather(*(hold(random.uniform(0, 3)) for _ in range(200)))

    virtual_time.run(main())
    assert len({round(sent, 6) for _, sent in renewals}) <= 11
    assert [9.7 <= sent - began <= 10 for began, sent in renewals] == [True] * 200
