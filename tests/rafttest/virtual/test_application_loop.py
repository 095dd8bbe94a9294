"""Correct applications work on the loops of `raft_cluster` and `sim-loop`, and leave the test's process as it was."""

import asyncio
import signal
import ssl
import time
from concurrent.futures import ProcessPoolExecutor

import pytest

from pyraft.service import Service
from rafttest import loop_sim, service
from rafttest.loop_sim.event_loop import NO_TLS
from rafttest.loop_sim.options import FAULT_SHARES

LOST_TO_ROUNDING = 1e-20


class FinishedError(Exception):
    pass


def run_in_sim_loop(work):
    """Return the result of a run whose only node awaits `work()`, which must succeed."""

    class Work(loop_sim.Program):
        async def start(self, place):
            await work()
            raise FinishedError

        def make_call(self, random, number):
            return None

        async def call(self, node, call):
            return None

    result = loop_sim.run(1, program=Work(), size=1, without=FAULT_SHARES, pages=None)
    assert "FinishedError" in result.violation.detail, str(result)
    return result


def run_on_node(work, **options):
    async def main():
        nodes = await service.start_cluster(Service(), size=1, replay=False)
        return await nodes[1].run(work())

    return service.run(main(), **options)


async def wait_until_now():
    loop, fired = asyncio.get_running_loop(), asyncio.Event()
    loop.call_at(loop.time(), fired.set)
    await fired.wait()


@pytest.mark.parametrize("run", [run_on_node, run_in_sim_loop])
@pytest.mark.parametrize("wait", [lambda: asyncio.sleep(LOST_TO_ROUNDING), wait_until_now], ids=["sleep", "call_at"])
def test_wait_below_float_resolution_still_advances_the_virtual_clock(run, wait):
    async def work():
        await asyncio.sleep(1)
        began = asyncio.get_running_loop().time()
        await wait()
        assert 0 < asyncio.get_running_loop().time() - began < 1e-8

    run(work)


def test_tiny_sleep_in_an_executor_job_advances_the_virtual_clocks():
    def job():
        monotonic, wall = time.monotonic(), time.time()
        time.sleep(LOST_TO_ROUNDING)
        assert time.monotonic() > monotonic
        assert time.time() > wall

    run_in_sim_loop(lambda: asyncio.to_thread(job))


def test_executor_jobs_zero_latency_connections_and_overdue_timers_take_no_virtual_time():
    async def work():
        loop, fired = asyncio.get_running_loop(), []
        began = loop.time()
        for ago in (1, 2):
            loop.call_at(loop.time() - ago, fired.append, ago)
        await loop.run_in_executor(None, int)
        await loop.create_server(asyncio.Protocol, "127.0.0.1", 9000)
        await loop.create_connection(asyncio.Protocol, "127.0.0.1", 9000)
        return loop.time() - began, fired

    assert run_on_node(work, latency=0) == (0, [2, 1])


def test_signal_handlers_set_in_a_simulated_process_pool_do_not_affect_the_real_process():
    prepared = []

    def prepare():
        prepared.append("model")
        signal.signal(signal.SIGINT, lambda *_: None)

    def job():
        signal.signal(signal.SIGTERM, lambda *_: None)
        return prepared

    async def main():
        with ProcessPoolExecutor(1, initializer=prepare) as pool:
            return await asyncio.get_running_loop().run_in_executor(pool, job)

    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    assert service.run(main()) == ["model"]
    assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before


async def listen_with_tls():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    return await asyncio.start_server(lambda *_: None, "127.0.0.1", 9443, ssl=context)


def test_simulated_node_can_listen_with_tls_but_connecting_with_tls_raises_not_implemented_error():
    async def work():
        assert (await listen_with_tls()).is_serving()
        with pytest.raises(NotImplementedError, match="uses TLS"):
            await asyncio.open_connection("127.0.0.1", 9443, ssl=True)

    run_on_node(work)


def test_sim_loop_lists_a_tls_listener_as_unchecked():
    assert NO_TLS in run_in_sim_loop(listen_with_tls).unchecked
