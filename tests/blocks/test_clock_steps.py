"""`Clock` in virtual time, against a log whose commits are slow, whose leaders change, and whose loop stalls."""

import asyncio
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest
from virtual_time import run

from pyraft.blocks import Clock, Leases, now
from pyraft.host import NotServedError

SECONDS = 0.5


class Log:
    """Applies a step `delay()` seconds after it was proposed. Each lease has `steps` steps, and the spare ones."""

    def __init__(self, spare_steps, delay=lambda: 0.0):
        self.leases, self.lives, self.terms, self.fails = Leases(), [], [], False
        self._spare_steps, self._delay, self._sent = spare_steps, delay, []
        host = SimpleNamespace(groups={"g": self})
        self.clock = Clock(host, "g", b"step", SECONDS, lambda: bool(self.leases), spare_steps)

    def grant(self, steps):
        self.leases.grant(len(self._sent), steps + self._spare_steps)
        self._sent.append((now(), steps))

    async def propose(self, request, *, term):
        assert request == b"step"
        self.terms.append(term)
        await asyncio.sleep(self._delay())
        if self.fails:
            raise NotServedError("no quorum", may_still_happen=False)
        self.lives += [(now() - self._sent[id][0], self._sent[id][1] * SECONDS) for id in self.leases.step(1)]


@pytest.mark.parametrize("spare_steps", [0, 1])
@pytest.mark.parametrize("seed", range(5))
def test_no_lease_ends_early(seed, spare_steps):
    random = Random(seed)

    async def scenario():
        log, terms = Log(spare_steps, lambda: random.choice([0, 0, 0, 0.01, 0.4, 0.6, 3])), count(1)
        log.clock.leader_started(term := next(terms))
        for _ in range(400):
            log.grant(random.randint(1, 6))
            log.fails = random.random() < 0.05
            if random.random() < 0.05:
                asyncio.get_running_loop()._virtual.now += random.uniform(0, 5)  # The loop stalls.
                log.grant(1)
            if random.random() < 0.1:
                log.clock.leader_stopped(term)
                log.clock.leader_started(term := next(terms))
            await asyncio.sleep(random.choice([0, 0.01, 0.2, 0.49]))
        await asyncio.wait(log.clock.cancel())
        assert len(log.lives) > 300
        assert [(lived, promised) for lived, promised in log.lives if lived < promised - 1e-9] == []

    run(scenario())


def test_with_a_spare_step_a_long_lease_ends_about_a_second_late_although_commits_are_slow():
    async def scenario():
        log = Log(1, lambda: 0.2)
        log.clock.leader_started(1)
        log.grant(200)
        await asyncio.sleep(200)
        await asyncio.wait(log.clock.cancel())
        assert log.lives == [(pytest.approx(101.2, abs=0.01), 100)]

    run(scenario())


def test_steps_are_proposed_only_by_the_leader_for_its_term_and_while_there_is_a_lease():
    async def scenario():
        log = Log(1)
        log.clock.leader_started(3)
        await asyncio.sleep(10.1)
        log.grant(100)
        await asyncio.sleep(1)
        log.clock.leader_stopped(3)
        await asyncio.sleep(10)
        assert log.terms == [3, 3]

    run(scenario())
