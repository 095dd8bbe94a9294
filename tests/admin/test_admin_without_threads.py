"""The admin port in a process that is at its limit on threads."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from real_hosts import cluster
from thread_limit import NAMES_THE_LIMIT, no_new_threads

from pyraft.admin import serve_admin


def test_port_that_gets_no_thread_for_its_look_up_names_the_limit(tmp_path):
    async def scenario():
        async with cluster(tmp_path, size=1) as nodes:
            asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor())  # It has no idle thread.
            with no_new_threads(), pytest.raises(OSError, match=f"cannot open the admin port.*{NAMES_THE_LIMIT}"):
                await serve_admin(nodes.hosts[1], "localhost:0")

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:  # uvloop has threads of its own.
        runner.run(scenario())
