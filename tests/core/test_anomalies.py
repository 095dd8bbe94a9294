"""Cloning a node's `Anomalies` counters."""

from __future__ import annotations

from dataclasses import fields

from pyraft import Anomalies


def test_a_clone_of_the_anomaly_counters_is_equal_and_independent() -> None:
    """`Anomalies.clone` copies a node's anomaly counters one by one, so a newly added counter is easy to miss. The test
    gives every counter a distinct value to catch that.
    """
    counted = Anomalies(log_loss_suspected="why", foreign_log_suspected="why too", term_jump=True)
    numbers = [field.name for field in fields(Anomalies) if type(getattr(counted, field.name)) is int]
    assert len(numbers) == len(fields(Anomalies)) - 3
    for count, name in enumerate(numbers, start=1):
        setattr(counted, name, count)
    copy = counted.clone()
    assert copy == counted
    counted.refused_messages += 1
    assert copy != counted
