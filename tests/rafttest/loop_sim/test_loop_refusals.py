"""Under `sim-loop`, a program meets the refusals that it would meet in a real run, and no others."""

import asyncio
import os
import secrets
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from loop_programs import HAND_WRITTEN, HandWritten, running

from pyraft.host import Secret
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType
from rafttest.loop_sim import run
from rafttest.loop_sim.options import FAULT_SHARES

pytestmark = pytest.mark.long

ONLY_POWER = [name for name in FAULT_SHARES if name not in ("power", "last-blackout")]
SECRET = Secret(secrets.token_hex(32))


def run_power_losses(program, pages=None):
    return run(1, program=program, seconds=0, without=ONLY_POWER, pages=pages)


def listening_everywhere(**options):
    class Everywhere(HandWritten):
        def transport(self, node):
            listen = f"0.0.0.0:{7100 + node.config.id}"  # The network is virtual.
            return Transport(node, group="demo", peers=HAND_WRITTEN.ADDRESSES, listen=listen, **options)

    return Everywhere()


@pytest.mark.parametrize("options", [{"tls": SECRET}, {"tls": SECRET, "insecure": False}, {"insecure": True}])
def test_transport_with_tls_or_insecure_may_listen_beyond_loopback(options):
    result = run_power_losses(listening_everywhere(**options))
    assert result, str(result)
    assert any("TLS" in sentence for sentence in result.unchecked) == ("tls" in options)


def creating(create):
    class Creating(HandWritten):
        @asynccontextmanager
        async def start(self, place):
            with SqliteStorage("node.db", create=create) as storage:
                node = self.create_node(place, storage)
                async with self.transport(node) as transport, running(self.replica(node, storage, transport)) as one:
                    yield one

    return Creating()


class NeverRestores(HandWritten):
    class replica(HAND_WRITTEN.Replica):
        async def run(self):
            async for ready in self.transport.readies():
                await self.transport.save_and_send(ready)
                for entry in ready.committed_entries:
                    self.apply_entry(entry)
                self.node.advance()
                if self.storage.needs_snapshot(self.node):
                    self.save_snapshot()

    def state(self, replica):
        return None


class ForgetsChanges(HandWritten):
    class replica(HAND_WRITTEN.Replica):
        def apply_entry(self, entry):
            pass


class InventsAChange(HandWritten):
    class replica(HAND_WRITTEN.Replica):
        def apply_entry(self, entry):
            super().apply_entry(entry)
            if entry.index == 4:
                self.node.apply_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 9))


REFUSALS = {
    "open port": (listening_everywhere(), ["OpenPortError", "insecure=True"]),
    "tls=None": (listening_everywhere(tls=None), ["OpenPortError", "insecure=True"]),
    "text as tls": (listening_everywhere(tls="a secret"), ["TypeError", "tls is a str"]),
    "text as insecure": (listening_everywhere(tls=SECRET, insecure="no"), ["TypeError", "insecure"]),
    "never creates": (creating(False), ["StorageMissingError", "create=place.is_first_start"]),
    "always creates": (creating(True), ["StorageExistsError", "create=place.is_first_start"]),
    "unread snapshot": (NeverRestores(), ["MisuseError", "snapshot"]),
    "forgotten change": (ForgetsChanges(), ["MisuseError", "apply_conf_change"]),
    "invented change": (InventsAChange(), ["MisuseError", "apply_conf_change"]),
}


@pytest.mark.parametrize(("program", "words"), REFUSALS.values(), ids=REFUSALS)
def test_refusal_of_pyraft_is_a_violation_with_its_text_and_a_page(program, words, tmp_path):
    violation = run_power_losses(program, tmp_path).violation
    assert violation.invariant == "no-exception"
    assert all(word in violation.detail for word in words), violation.detail
    (page,) = tmp_path.iterdir()
    assert f"page: {page}" in violation.detail
    assert sys.platform == "win32" or os.stat(page).st_mode & 0o777 == 0o600


@pytest.mark.parametrize("has_created", [False, True])
def test_first_start_that_the_program_ends_is_repeated_unless_it_has_created_the_storage(has_created):
    starts = []

    class EndsOnce(HandWritten):
        def start(self, place):
            if place.id == 3:
                starts.append(place.is_first_start)
                if len(starts) == 1:
                    return self.end()
            return super().start(place)

        async def end(self):
            Path("data").mkdir()
            if has_created:
                SqliteStorage("node.db", create=True).close()

    result = run_power_losses(EndsOnce())
    assert result, str(result)
    assert starts[:3] == [True, not has_created, False]


def test_no_power_loss_hits_a_node_that_is_still_in_its_first_start():
    """The new node never gets as far as its storage, and is not added, so the run goes on without it."""
    starts = []

    class SlowToJoin(HandWritten):
        @asynccontextmanager
        async def start(self, place):
            if place.joins:
                starts.append(place.id)
                await asyncio.Event().wait()
            async with super().start(place) as replica:
                yield replica

        async def add_member(self, node, id, address):
            raise TimeoutError

    without = [name for name in ONLY_POWER if name != "change"]
    results = (run(seed, program=SlowToJoin(), seconds=8, without=without, pages=None) for seed in range(1, 20))
    result = next(result for result in results if starts)
    assert result, str(result)
    assert result.counts["power losses"] >= 3
    assert len(starts) == len(set(starts))
