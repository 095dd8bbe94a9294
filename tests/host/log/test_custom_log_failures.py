"""Error paths tolerate a custom log store whose attributes lack the declared types, compiled or interpreted."""

import asyncio
import errno
from dataclasses import replace
from pathlib import Path

import pytest
from virtual_hosts import play

from pyraft.disk.interface import NodesRecord
from pyraft.host import LogError
from pyraft.host.log.writer import LogWriter
from rafttest.virtual.host_machine import HostMachine


class FullLog:
    def maintain(self):
        pass

    def commit(self, records):
        raise OSError(errno.ENOSPC, "No space left on device")

    def close(self):
        raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize(
    ("attributes", "place"), [({"place": Path("node.log")}, "node.log"), ({"place": None}, "None"), ({}, "FullLog")]
)
def test_custom_log_store_failure_raises_log_error_even_if_the_store_gives_no_string_as_its_location(attributes, place):
    async def scenario():
        store, failures = FullLog(), []
        vars(store).update(attributes)
        writer = LogWriter(store, failed=failures.append)
        with pytest.raises(LogError, match=f"{place}: .*No space"):
            await asyncio.wait_for(writer.write(NodesRecord("")), 10)
        assert [type(failure) for failure in failures] == [LogError]
        with pytest.raises(LogError, match=f"{place}: stopped at an earlier error"):
            await writer.write()
        with pytest.raises(LogError, match=f"{place}: .*Input/output"):
            await writer.close()

    asyncio.run(scenario())


class LogWithoutBooleans:
    """It returns 0 and 1, as a database does."""

    def __init__(self, log):
        self._log = log

    def __getattr__(self, name):
        return getattr(self._log, name)

    @property
    def groups(self):
        return {id: replace(one, is_destroyed=int(one.is_destroyed)) for id, one in self._log.groups.items()}


def test_message_for_a_closed_group_is_refused_even_if_the_store_returns_ints_for_booleans(monkeypatch, caplog):
    usual = HostMachine.host_arguments

    def host_arguments(machine):
        arguments = usual(machine)
        return arguments | {"store": LogWithoutBooleans(arguments["store"])}

    async def scenario(hosts):
        await hosts.start_all("main")
        await hosts.lead(1)
        await hosts.on(3, hosts.hosts[3].close_group("main"))
        await hosts.propose(1)
        await hosts.until(lambda: "the group is not open on node 3" in caplog.text)

    monkeypatch.setattr(HostMachine, "host_arguments", host_arguments)
    caplog.set_level("INFO")
    play(scenario)
