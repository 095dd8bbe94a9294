"""A service runs with a warning where a `capture` or a setting is doubtful."""

import asyncio
import sqlite3

import pytest

from pyraft.processes import free_ports
from pyraft.service import Service, Settings, State, command


def alone(tmp_path, **more):
    node, clients = (f"127.0.0.1:{port}" for port in free_ports(2))
    return Settings(data_dir=tmp_path / "data", listen=node, client_listen=clients, tick_seconds=0.01, **more)


@pytest.mark.slow
def test_snapshot_succeeds_on_the_event_loop_if_a_custom_capture_method_fails_in_a_worker_thread(tmp_path, caplog):
    database = sqlite3.connect(":memory:")  # sqlite3 refuses it to other threads

    class Counter(State):
        value: int = 0

        @command
        def add(self) -> int:
            self.value += 1
            return self.value

        def capture(self):
            (data,) = database.execute("SELECT CAST(? AS BLOB)", (self.value,)).fetchone()
            return lambda: data

        @classmethod
        def from_snapshot(cls, data):
            return cls(int(data))

    async def life():
        node = await Service(Counter, settings=settings).start()
        try:
            value = await node.call(Counter.add)
            assert await node.group.snapshot() > 0
            return value
        finally:
            await node.stop()

    settings = alone(tmp_path)
    assert [asyncio.run(life()), asyncio.run(life())] == [1, 2]
    assert "Counter.capture has failed in a thread" in caplog.text
    database.close()


@pytest.mark.slow
@pytest.mark.parametrize(("epoch", "is_told"), [(0, False), (5, True), (2**39, False)])
def test_pyraft_epoch_setting_logs_a_warning_only_if_the_wall_clock_overrides_it(epoch, is_told, tmp_path, caplog):
    async def life():
        node = await Service(settings=alone(tmp_path, epoch=epoch)).start()
        await node.kv.get("key")
        await node.stop()

    asyncio.run(life())
    assert ("PYRAFT_EPOCH is" in caplog.text) == is_told
