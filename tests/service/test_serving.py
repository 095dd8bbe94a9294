"""`pyraft serve` exits cleanly on a signal or an error during the start of its node."""

import asyncio
import os
import signal

import pytest

from pyraft.host import GroupError, Host
from pyraft.service.serving import serve


@pytest.fixture(autouse=True)
def alone(tmp_path, monkeypatch):
    monkeypatch.setenv("PYRAFT_DATA_DIR", str(tmp_path))
    monkeypatch.setenv("PYRAFT_LISTEN", "127.0.0.1:0")
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)
    handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    yield
    for number, handler in handlers.items():
        signal.signal(number, handler)


def test_sigterm_ends_serve_cleanly_while_the_group_is_still_opening(monkeypatch):
    async def wait(*_, **__):
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(10)
        raise AssertionError("the start goes on")

    monkeypatch.setattr(Host, "open_group", wait)
    assert serve(None, "error") == 0


def test_serve_prints_one_escaped_error_line_if_the_group_cannot_be_opened(monkeypatch, capsys):
    async def refuse(*_, **__):
        raise GroupError("this node was removed\x1b[2J")

    monkeypatch.setattr(Host, "open_group", refuse)
    assert serve(None, "error") == 1
    assert capsys.readouterr().err == "pyraft: this node was removed\\x1b[2J\n"
