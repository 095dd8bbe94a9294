"""A log that fails ends its host, whoever asked for the write: nobody goes on without a log."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

import pytest

from pyraft.host import Host, HostOptions, LogError, MemoryLog, cluster_id
from pyraft.host.log.interface import Admission, GroupRecord, Record
from pyraft.processes import free_ports
from rafttest.host_sim import Ledger


class Failing(MemoryLog):
    """Takes everything but records of one kind."""

    def __init__(self, kind: type[Record], cluster: str) -> None:
        super().__init__(cluster="c", cluster_id=cluster, node=2)
        self.kind = kind

    def commit(self, records: Sequence[Record]) -> None:
        if any(isinstance(record, self.kind) for record in records):
            raise OSError("no space")
        super().commit(records)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [GroupRecord, Admission], ids=["when a group is opened", "when it is let in"])
def test_a_host_ends_with_its_log(kind: type[Record]) -> None:
    async def scenario() -> None:
        places = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(2), 1)}
        first = {1: places[1]}
        async with await Host.open(HostOptions(cluster="c", node=1, founders=first)) as member:
            group = await member.open_group("ledger", Ledger().make_machine())
            is_joining = kind is Admission
            store = Failing(kind, "" if is_joining else cluster_id("c", {2: places[2]}))
            options = HostOptions(
                cluster="c",
                node=2,
                advertise=places[2],
                founders={} if is_joining else {2: places[2]},
                join=[places[1]] if is_joining else [],
            )
            host = await Host.open(options, store=store)
            if is_joining:
                await group.change(learners={2: places[2]}, wait=False)
            else:
                with pytest.raises(LogError, match="no space"):
                    await host.open_group("other", Ledger().make_machine())
            async with asyncio.timeout(10):
                assert "no space" in str(await host.failure)
            with suppress(LogError):
                await host.close()

    asyncio.run(scenario())


@pytest.mark.slow
def test_a_host_ends_with_an_error_after_a_write(caplog: pytest.LogCaptureFixture) -> None:
    """The write is durable, but its node has not heard of it: the group would wait for ever."""

    async def scenario() -> None:
        mistake = ValueError("a mistake")

        def fail(*_: object) -> None:
            raise mistake

        asyncio.get_running_loop().set_exception_handler(lambda *_: None)
        founders = {1: f"127.0.0.1:{free_ports(1)[0]}"}
        async with await Host.open(HostOptions(cluster="c", node=1, founders=founders)) as host:
            group = await host.open_group("ledger", Ledger().make_machine())
            await group.read()
            host._log.submit((GroupRecord(7, "another", 0),), fail)
            async with asyncio.timeout(10):
                assert await host.failure is mistake
            assert "this node has stopped; end the process and start it again: ValueError: a mistake" in caplog.text

    asyncio.run(scenario())
