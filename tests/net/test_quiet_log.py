"""`QuietLog`: rate limiting of the warnings that a peer can cause."""

from __future__ import annotations

import logging

import pytest

from pyraft.net.quiet_log import QuietLog


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def quiet(clock: Clock) -> QuietLog:
    return QuietLog(logging.getLogger("pyraft.host.test"), clock)


def test_a_repeated_warning_is_logged_at_doubling_intervals_up_to_an_hour(
    quiet: QuietLog, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    times: list[int] = []
    for second in range(24 * 3600):
        clock.now = float(second)
        quiet.warn(1, "gone")
        if len(caplog.records) > len(times):
            times.append(second)
    assert times[:8] == [0, 60, 180, 420, 900, 1860, 3780, 7380]
    assert len(times) == 29, "then once an hour"
    assert caplog.records[1].getMessage() == "gone (and 59 more like this)"


def test_a_new_warning_text_or_a_new_peer_is_logged_at_once(quiet: QuietLog, caplog: pytest.LogCaptureFixture) -> None:
    for peer, text in [(1, "gone"), (1, "gone"), (1, "refused"), (2, "gone"), (1, "refused")]:
        quiet.warn(peer, text)
    assert [record.getMessage() for record in caplog.records] == ["gone", "refused", "gone"]


def test_ever_changing_warnings_about_one_peer_are_rate_limited(
    quiet: QuietLog, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    for second in range(3600):
        clock.now = float(second)
        quiet.warn(0, f"nonsense {second}")
    assert len(caplog.records) < 500
    quiet.warn(1, "gone")
    assert caplog.records[-1].getMessage() == "gone"
