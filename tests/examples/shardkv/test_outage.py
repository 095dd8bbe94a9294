"""How long a shard group is unavailable after its leader's process dies, measured in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import hosts_by_seed
import pytest
from hosts_by_seed import FAULTS, KEYS, SERVERS, Machine, Run

from examples.shardkv.client import ShardClient
from examples.shardkv.routes import Routes
from pyraft.host import GroupOptions, Limits, NotServedError


class Outage(Run):
    """Kills the leader of a group, and adds to a key there until that is answered. `away`: the seconds that took."""

    away = 0.0

    async def _play(self) -> None:
        for machine in self.machines.values():
            machine.start()
        async with asyncio.timeout(60.0), Routes(SERVERS, 2.0) as routes:
            await self._change(routes, "join 1,2,3", lambda: len(routes.map.groups) == 1)
            client = ShardClient(routes)
            await client.add(KEYS[0], 1)
            leader = self._leader("shard-1")
            assert isinstance(leader, Machine)
            leader.vm.kill()
            begin = self.loop.time()
            while not self.away:
                with suppress(NotServedError):
                    await client.add(KEYS[0], 1)
                    self.away = self.loop.time() - begin
            await asyncio.sleep(0.1)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 7))
def test_group_serves_within_an_election_timeout_after_its_leader_process_dies(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hosts_by_seed, "OPTIONS", GroupOptions())
    monkeypatch.setattr(hosts_by_seed, "LIMITS", Limits())
    run = Outage(seed, FAULTS)
    run.play()
    assert 0.0 < run.away < 1.0  # less than an election timeout
