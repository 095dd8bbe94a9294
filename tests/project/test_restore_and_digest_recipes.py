"""Runs the advice of the service's limits page on restores and on snapshots through its faults.

A wrong variant beside each right one shows that the fault bites.
"""

import asyncio
import shutil
import time

import pytest

from pyraft.host.backup import restore, save
from pyraft.service import Service, Settings
from pyraft.service.calls.environment import WALL_CLOCK

pytestmark = pytest.mark.slow

FOUNDERS = {1: "127.0.0.1:0"}
HOUR = 3600


def token_of(directory, *, hours=0, epoch=0, backup=None):
    """Start a node whose clock is `hours` ahead, and return the token of a lock."""
    settings = Settings(cluster="shop", node=1, founders=FOUNDERS, data_dir=directory, epoch=epoch)

    async def main():
        WALL_CLOCK.set(lambda: time.time() + hours * HOUR)
        async with Service(settings=settings) as app, app.lock("import") as lock:
            if backup:
                await save(app.node.group, backup)
            return lock.token

    return asyncio.run(main())


def epoch_above(token):
    return token // 1_000_000 + 1


@pytest.mark.parametrize("advice", ["compute the epoch", "only a new backup", "raise the last epoch", "copy a volume"])
def test_tokens_that_are_ahead_of_the_clock_rise_only_after_a_restore_with_a_newly_computed_epoch(advice, tmp_path):
    original, second, backup = tmp_path / "original", tmp_path / "second", tmp_path / "shop.backup"
    token_of(original)  # The clock is right at the bootstrap.
    last_epoch = epoch_above(token_of(original, hours=24, backup=backup))
    if advice == "copy a volume":
        shutil.copytree(original, second)
    else:
        restore(backup, second, cluster="shop", node=1, founders=FOUNDERS)
    token_of(original)
    highest = token_of(original, hours=1)

    epoch = {"only a new backup": 0, "raise the last epoch": last_epoch + 1}.get(advice, epoch_above(highest))
    assert (token_of(second, hours=2, epoch=epoch) > highest) == (advice == "compute the epoch")
