"""The host simulator's report of which pairs of features occurred together."""

from __future__ import annotations

from rafttest.host_sim.checker.feature_pairs import PAIRS, Meetings, matrix


def test_coverage_report_pairs_two_features_only_if_they_occur_in_one_group_at_about_the_same_time() -> None:
    meetings = Meetings()
    meetings.note("drain", "a", 1.0)
    meetings.note("crash", "a", 1.3)
    meetings.note("election", "b", 1.3)
    meetings.note("upgrade", "a", 2.0)
    assert meetings.pairs() == {"crash met drain"}


def test_report_names_the_feature_pairs_that_never_occurred_together() -> None:
    lines = list(matrix(dict.fromkeys(PAIRS - {"crash met drain", "lease reads met rest"}, 7)))
    assert lines[4].split() == ["3", "transfer", "7", "7"]
    assert lines[-2:] == [
        "lease reads and rest need not meet: a group that reads by lease never rests",
        "pairs that never occurred together: 1: crash and drain",
    ]
