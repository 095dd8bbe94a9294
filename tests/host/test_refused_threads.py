"""A thread that the system refuses is a shortage: the error names the limit, and nothing is left stuck."""

import asyncio
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

import pytest
from real_hosts import QUICK, cluster, free_addresses, run
from thread_limit import NAMES_THE_LIMIT, no_new_threads
from waiting import until

from pyraft.host import Client, Host, HostOptions, LogError, NotServedError, backup
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.thread import LogThread
from pyraft.host.log.writer import LogWriter
from pyraft.util.command import run_main
from pyraft.util.workers import Workers, to_thread


@pytest.mark.parametrize("pool", ["workers", "default"])
def test_refused_job_raises_an_os_error_and_never_runs(pool):
    ran, workers = [], Workers(1)
    start = workers.start if pool == "workers" else to_thread

    async def scenario():
        with no_new_threads(), pytest.raises(OSError, match=NAMES_THE_LIMIT):
            await start(lambda: ran.append("refused"))
        await start(lambda: ran.append("later"))
        await workers.join()

    run(scenario())
    assert ran == ["later"]


def test_closed_workers_report_no_shortage():
    async def scenario():
        workers = Workers()
        workers.close()
        with pytest.raises(RuntimeError):
            await workers.run(int)

    run(scenario())


def test_main_keeps_its_outcome_if_asyncio_gets_no_thread_to_end():
    async def main():
        with suppress(OSError):
            await to_thread(int)
        return 7

    with no_new_threads():
        assert run_main(main()) == 7


def test_main_runs_inside_an_event_loop_if_a_library_has_made_asyncio_run_reentrant(monkeypatch):
    async def notebook():
        with ThreadPoolExecutor(1) as pool:
            monkeypatch.setattr(asyncio, "run", lambda main, run=asyncio.run: pool.submit(run, main).result())
            return run_main(asyncio.sleep(0, 7))

    assert asyncio.run(notebook()) == 7


def test_log_works_on_the_loop_with_one_warning_until_it_gets_its_thread(caplog):
    async def scenario():
        log = LogThread()
        with no_new_threads():
            assert await log.submit(threading.current_thread) is threading.current_thread()
            with pytest.raises(ZeroDivisionError):
                await log.submit(lambda: 1 // 0)
        assert (await log.submit(threading.current_thread)).name == "log"
        log.shutdown()

    run(scenario())
    assert [NAMES_THE_LIMIT in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt])
def test_signal_handler_that_interrupts_the_log_on_the_loop_ends_the_program_and_the_log_closes(kind):
    closed = []

    class Interrupted(MemoryLog):
        def maintain(self):
            raise kind

    async def main():
        writer = LogWriter(Interrupted(cluster="test", cluster_id="1", node=1))
        try:
            with suppress(LogError):
                await writer.write()
        finally:
            await asyncio.wait_for(writer.close(), 5)
            closed.append(True)

    with no_new_threads(), pytest.raises(kind):
        asyncio.run(main())
    assert closed


@pytest.mark.slow
def test_log_gives_no_warning_for_a_thread_that_is_refused_at_the_interpreters_exit():
    """Python 3.12 starts no thread in an `atexit` handler. The program lets every version behave like that."""
    program = """
import asyncio, atexit, threading
from pyraft.host.log.thread import LogThread

def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")

async def late():
    print(await LogThread().submit(lambda: "written"))

threading.Thread.start = refuse
atexit.register(lambda: asyncio.run(late()))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert (done.stdout.split(), done.stderr) == (["written"], "")


@pytest.mark.slow
def test_host_whose_log_gets_no_thread_serves_and_closes(tmp_path):
    async def scenario():
        async with cluster(tmp_path, size=1) as nodes:
            with no_new_threads("log"):
                group = await asyncio.wait_for(nodes.open_group(1), 10)
                await group.propose(b"a")
                await nodes.stop(1)
            await nodes.start(1, "main")
            assert await nodes.group(1).propose(b"b") == b"2"

    run(scenario())


@pytest.mark.slow
def test_follower_gets_its_snapshot_once_there_are_threads_again(tmp_path, caplog):
    async def scenario():
        async with cluster(tmp_path) as nodes:
            options = replace(QUICK, catch_up_entries=1, catch_up_bytes=1, slow_follower_bytes=1)
            for id in nodes.founders:
                await nodes.open_group(id, options=options)
            for group in nodes.groups().values():
                await group.propose(b"a")
            await nodes.stop(3)
            for _ in range(2):
                for _ in range(5):
                    await nodes.group(1).propose(b"a")
                for group in nodes.groups().values():
                    await group.snapshot()
            await nodes.start(3, "main")
            with no_new_threads():
                await until(
                    lambda: any("did not arrive" in text and NAMES_THE_LIMIT in text for text in caplog.messages)
                )
            await until(lambda: len(nodes.notebooks[3, "main"].lines) == 13)

    run(scenario())


@pytest.mark.slow
def test_client_that_gets_no_thread_to_look_up_a_name_says_so():
    async def scenario():
        with socket.create_server(("127.0.0.1", 0)) as own:
            async with Client([f"localhost:{own.getsockname()[1]}"], group="main", seconds=0.3) as client:
                with no_new_threads(), pytest.raises(NotServedError, match=NAMES_THE_LIMIT):
                    await client.propose(b"a")

    run(scenario())


def test_host_that_gets_no_thread_to_open_its_log_never_opens_it(tmp_path):
    async def scenario():
        options = HostOptions(cluster="test", node=1, founders={1: free_addresses(1)[0]}, data_dir=tmp_path / "data")
        with no_new_threads(), pytest.raises(OSError, match=NAMES_THE_LIMIT):
            await Host.open(options)
        await to_thread(int)

    run(scenario())
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
def test_backup_that_gets_no_thread_raises_an_os_error_and_writes_nothing_later(tmp_path):
    async def scenario():
        async with cluster(tmp_path, "main", size=1) as nodes:
            asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor())  # It has no idle thread.
            with no_new_threads(), pytest.raises(OSError, match=NAMES_THE_LIMIT):
                await backup.save_all(nodes.hosts[1], tmp_path / "backup")
            await to_thread(int)

    run(scenario())
    assert not (tmp_path / "backup").exists()


def test_host_raises_a_runtime_error_if_the_default_executor_is_shut_down(tmp_path):
    async def scenario():
        await asyncio.get_running_loop().shutdown_default_executor()
        options = HostOptions(cluster="test", node=1, founders={1: free_addresses(1)[0]}, data_dir=tmp_path / "data")
        with pytest.raises(RuntimeError):
            await Host.open(options)

    run(scenario())
