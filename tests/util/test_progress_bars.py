"""The commands draw progress bars only on a terminal."""

import io
import sys

import pytest

from pyraft.util.terminal import progress_bar


@pytest.mark.parametrize("is_terminal", [True, False])
def test_progress_shows_only_on_a_terminal(monkeypatch, is_terminal):
    stream = io.StringIO()
    stream.isatty = lambda: is_terminal
    monkeypatch.setattr(sys, "stderr", stream)
    monkeypatch.setattr("tqdm.tqdm.monitor_interval", 0)
    monkeypatch.setattr("tqdm.std.time", iter(range(10**6)).__next__)
    with progress_bar("verifying") as progress:
        progress(3, 4)
    assert "verifying:  75%" in stream.getvalue() if is_terminal else not stream.getvalue()
