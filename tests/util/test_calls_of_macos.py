"""File syncs and lock expiry on macOS, with imitated system calls and clocks."""

import errno
import os
import sys
import time

import pytest

from pyraft.blocks import Held, now
from pyraft.util import native

fcntl = pytest.importorskip("fcntl")


@pytest.fixture(params=["data", "path"])
def sync(request, tmp_path, monkeypatch):
    """Return a function that syncs a file while F_FULLFSYNC fails with an errno, and returns the calls made."""
    calls = []

    def sync(number):
        def full_sync(fd, command):
            calls.append(command)
            if number:
                raise OSError(number, os.strerror(number))

        with open(tmp_path / "log", "wb") as file, monkeypatch.context() as macos:
            macos.setattr(sys, "platform", "darwin")
            macos.setattr(fcntl, "F_FULLFSYNC", "full", raising=False)
            macos.setattr(fcntl, "fcntl", full_sync)
            macos.setattr(os, "fsync", lambda fd: calls.append("plain"))
            native.sync_data(file.fileno()) if request.param == "data" else native.sync_path(tmp_path)
        return calls

    return sync


def test_sync_flushes_the_cache_of_the_drive(sync):
    assert sync(0) == ["full"]


@pytest.mark.parametrize("name", ["ENOTSUP", "ENOTTY", "EINVAL"])
def test_sync_falls_back_to_plain_fsync_if_the_file_system_lacks_f_fullfsync(sync, name):
    assert sync(getattr(errno, name)) == ["full", "plain"]


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
def test_failed_full_sync_is_raised(sync, number):
    with pytest.raises(OSError, match=os.strerror(number)):
        sync(number)


def test_time_that_the_machine_is_suspended_counts_toward_a_distributed_locks_expiry(monkeypatch):
    clocks = {"awake": 100.0, "all": 100.0}
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
    monkeypatch.setattr(time, "CLOCK_UPTIME_RAW", "awake", raising=False)
    monkeypatch.setattr(time, "CLOCK_MONOTONIC_RAW", "all", raising=False)
    monkeypatch.setattr(time, "clock_gettime", clocks.get)
    lock = Held("import", 1, now() + 1000)
    clocks["all"] += 400
    assert lock.is_held
    assert lock.seconds_left <= 600
    clocks["all"] += 600
    assert not lock.is_held
