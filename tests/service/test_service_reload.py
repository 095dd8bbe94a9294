"""A service restarts while the old process still locks the data directory, or after its state class was edited."""

import asyncio
import os
from random import Random

import pytest
from virtual_time import run

from pyraft.host import DataDirectoryError, NewerVersionError
from pyraft.processes import free_ports
from pyraft.service import Service, Settings, State, command


class Before(State):
    count: int = 0

    @command
    def add(self, count: int) -> int:
        self.count += count
        return self.count


class NoField(State):
    pass


class OtherField(State):
    count: str = ""


@pytest.fixture
def settings(tmp_path, monkeypatch):
    (port,) = free_ports(1)  # before the seed, or tests that run at once would draw the same port
    monkeypatch.setattr("random._urandom", Random(0).randbytes)  # a real host draws its timeouts from the system
    return Settings(data_dir=tmp_path / "data", listen=f"127.0.0.1:{port}")


def waits(caplog):
    return [record for record in caplog.records if "waiting up to" in record.getMessage()]


@pytest.mark.slow
def test_lifespan_waits_until_the_old_process_releases_the_data_directory(settings, caplog):
    async def main():
        old, new = Service(Before, settings=settings), Service(Before, settings=settings)
        await old.start()
        await old.call(Before.add, 1)
        os.utime(settings.data_dir / "raft.lock", (0, 0))

        async def stop_late():
            await asyncio.sleep(30)
            await old.stop()

        stopping = asyncio.create_task(stop_late())
        async with new.lifespan():
            await stopping
            assert await new.call(Before.add, 1) == 2

    run(main())
    assert len(waits(caplog)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("is_old", "most_seconds"), [(False, 15), (True, 40)])
def test_a_second_worker_on_the_same_data_directory_is_refused(settings, is_old, most_seconds):
    async def main():
        async with Service(Before, settings=settings):
            if is_old:
                os.utime(settings.data_dir / "raft.lock", (0, 0))
            with pytest.raises(DataDirectoryError, match=r"is locked by .* A node is one process"):
                async with asyncio.timeout(most_seconds), Service(Before, settings=settings).lifespan():
                    pass

    run(main())


@pytest.mark.slow
@pytest.mark.parametrize(("edited", "error"), [(NoField, NewerVersionError), (OtherField, ValueError)])
def test_an_incompatible_state_class_gets_an_error_that_suggests_deleting_the_directory(settings, edited, error):
    async def main():
        async with Service(Before, settings=settings) as old:
            await old.call(Before.add, 1)
        with pytest.raises(error) as raised:
            await Service(edited, settings=settings).start()
        assert f"in development, delete the directory {settings.data_dir}; that deletes all" in str(raised.value)

    run(main())
