"""To stop waiting for `Host.failure` is no failure, and does not hide a later one."""

import asyncio

import pytest

from examples.large_state import Words
from pyraft.host import Host, HostOptions
from pyraft.host.log.offline import describe


def options(directory):
    return HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=directory)


@pytest.mark.slow
def test_a_server_that_is_cancelled_closes_in_good_order(tmp_path):
    async def serve():
        async with await Host.open(options(tmp_path)) as host:
            await (await host.open_group("words", Words())).propose(b"word")
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
            raise await host.failure

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(serve())
    (group,) = describe(tmp_path).groups
    assert group.commit == group.last


def test_a_failure_after_a_wait_with_a_timeout_stops_the_host(tmp_path):
    async def main():
        async with await Host.open(options(tmp_path)) as host:
            group = await host.open_group("words", Words())
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(host.failure, 0.001)
            error = OSError("the disk")
            host.fail(error)
            assert await host.failure is error
            assert group.closed

    asyncio.run(main())
