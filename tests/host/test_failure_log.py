"""A host that stops logs a traceback for a bug, and only the reason for what an operator has to mend."""

import asyncio
from pathlib import Path

import pytest
from host_cluster import Notebook

from pyraft.host import DataDirectoryError, Host, HostOptions, NotServedError
from pyraft.processes import free_ports


@pytest.mark.parametrize(
    ("error", "has_traceback"),
    [
        (DataDirectoryError(Path("state"), "is damaged", "Put the original back."), False),
        (OSError("no space left"), False),
        (KeyError("a bug"), True),
    ],
)
def test_only_a_bug_has_a_traceback(error, has_traceback, caplog):
    async def scenario():
        options = HostOptions(cluster="c", node=1, founders={1: f"127.0.0.1:{free_ports(1)[0]}"})
        async with await Host.open(options) as host:
            host.fail(error)
            assert await host.failure is error

    asyncio.run(scenario())
    [stop] = [record for record in caplog.records if "this node has stopped" in record.getMessage()]
    assert str(error) in stop.getMessage()
    assert (stop.exc_info is not None) == has_traceback


@pytest.mark.parametrize(
    "error",
    [
        DataDirectoryError(Path("state"), "was deleted", "Put the original back."),
        Exception("IO error: While appending to file: 000004.log: No space left on device"),
    ],
)
def test_a_state_that_is_gone_or_full_is_not_blamed_on_apply(error, caplog):
    class Deleted(Notebook):
        def apply(self, requests):
            raise error

    async def scenario():
        options = HostOptions(cluster="c", node=1, founders={1: f"127.0.0.1:{free_ports(1)[0]}"}, tick_seconds=0.01)
        async with await Host.open(options) as host:
            group = await host.open_group("main", Deleted())
            while not host.failure.done():
                with pytest.raises(NotServedError):
                    await group.propose(b"x")

    asyncio.run(scenario())
    assert str(error) in caplog.text
    assert "correct `apply`" not in caplog.text
    assert "Traceback" not in caplog.text
