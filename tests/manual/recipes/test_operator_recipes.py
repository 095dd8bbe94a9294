"""Runs the advice for operators on restoring a backup and on changing the certificate authority.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

import asyncio
import shutil
import ssl
import time
from contextlib import suppress
from itertools import permutations, product

import pytest
import trustme
from certificates import files
from code_blocks import code_of

from pyraft.host import Host, HostOptions
from pyraft.host.backup import restore, save
from pyraft.service import Service, Settings
from pyraft.service.calls.environment import WALL_CLOCK

pytestmark = pytest.mark.slow


# -- restores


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


class Counter:
    """Hands out the next number, which is at least the one in the request."""

    value = 0

    def apply(self, requests):
        replies = []
        for request in requests:
            self.value = max(self.value + 1, int(request.data))
            replies.append(b"%d" % self.value)
        return replies

    def capture(self):
        return lambda value=self.value: b"%d" % value

    def install(self, data):
        self.value = int(data)


def test_counter_that_jumps_as_printed_repeats_no_number_when_one_file_is_restored_twice(tmp_path):
    jump = code_of("docs/operating.md", "The counter's next value")
    founders, backup, numbers = {1: "127.0.0.1:0"}, tmp_path / "counter.backup", []

    async def serve(directory, *, is_restored):
        async with await Host.open(HostOptions(cluster="c", node=1, founders=founders, data_dir=directory)) as host:
            group = await host.open_group("counter", Counter())
            if is_restored:
                await group.propose(b"%d" % eval(jump, {"time": time}))
            else:
                await save(group, backup)
            numbers.extend([int(await group.propose(b"0")) for _ in range(3)])

    asyncio.run(serve(tmp_path / "original", is_restored=False))
    for directory in (tmp_path / "first", tmp_path / "second"):
        restore(backup, directory, cluster="c", node=1, founders=founders)
        asyncio.run(serve(directory, is_restored=True))
    assert numbers == sorted({*numbers})


# -- certificates


def can_connect(client, server):
    """Run a TLS handshake in memory between the owners of two sets of files."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.context(is_server=False).wrap_bio(back, there),
        server.context(is_server=True).wrap_bio(there, back, server_side=True),
    ]
    try:
        for end in ends * 2:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLError:
        return False
    return all(end.getpeercert() for end in ends)


@pytest.mark.parametrize("is_step_by_step", [True, False], ids=["each step everywhere", "all steps on one node first"])
def test_change_of_ca_keeps_all_connections_possible_only_if_each_step_is_finished_everywhere(
    is_step_by_step, tmp_path
):
    old, new = trustme.CA(), trustme.CA()
    owners = {name: files(tmp_path, name, old) for name in ("node-1", "node-2")}
    steps = [(old, [old, new]), (new, [old, new]), (new, [new])]  # After each: the signer, and who is trusted.
    changes = product(steps, owners) if is_step_by_step else ((step, name) for name, step in product(owners, steps))
    connected = []
    for (signer, trusted), name in changes:
        owners[name] = files(tmp_path, name, signer)
        owners[name].authority.write_bytes(b"".join(one.cert_pem.bytes() for one in trusted))
        connected += [can_connect(*pair) for pair in permutations(owners.values())]
    assert all(connected) == is_step_by_step
