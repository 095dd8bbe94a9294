"""`Access`, which gives one job at a time the use of the state machine, under every order of events."""

from itertools import product

import pytest

from pyraft.host.replica.machine.access import Access, Mode

KINDS = (Mode.SAVING, Mode.CAPTURING, Mode.AWAITING, Mode.SKIPPING, Mode.INSTALLING)
EVENTS = (*KINDS, "finish", "fail", "close")


class Observer:
    """Knows only what was asked for and what the steps said."""

    def __init__(self):
        self.access = Access()
        self.running = None
        self.waiting = []
        self.is_broken = self.is_closed = False
        self.is_whole = True

    def take(self, number, event):
        """Pass an event on, and check the step; return False if the event cannot happen now."""
        if event in KINDS:
            self.waiting.append((number, event))
            step = self.access.request(event, (number, event))
        elif event == "close":
            self.is_whole &= self.is_closed or not self.has_snapshot()
            self.is_closed = True
            step = self.access.close()
        elif self.running is None:
            return False
        else:
            self.running = None
            self.is_broken |= event == "fail"
            step = getattr(self.access, event)()
        self.follow(step)
        return True

    def has_snapshot(self):
        return any(job is not None and job[1] is Mode.INSTALLING for job in (self.running, *self.waiting))

    def follow(self, step):
        has_ended = self.is_broken or self.is_closed
        for job in step.dropped:
            assert has_ended or (job[1] is not Mode.INSTALLING and self.has_snapshot()), "dropped without a reason"
            if job in self.waiting:  # the thread of one that runs goes on
                self.waiting.remove(job)
        if step.start is not None:
            assert self.running is None, "two jobs at a time"
            assert not has_ended, "a job after the end"
            assert step.start[1] is Mode.INSTALLING or not self.has_snapshot(), "a state that is being replaced is used"
            assert step.start == self.waiting.pop(0), "out of order"
            self.running = step.start
        access, kind = self.access, self.running and self.running[1]
        assert not self.waiting or (self.running and not has_ended), "a job waits for nothing"
        assert access.admits_readers == (self.running is None and not has_ended)
        assert access.pauses_applying == (
            has_ended or kind in (Mode.SAVING, Mode.CAPTURING, Mode.AWAITING, Mode.SKIPPING)
        )
        assert access.is_installing == (self.has_snapshot() and not has_ended)
        assert access.may_flush == (self.is_closed and self.is_whole and not self.is_broken)


@pytest.mark.slow
def test_state_machine_jobs_run_one_at_a_time_and_in_order_for_every_event_sequence():
    modes = set()
    for events in product(EVENTS, repeat=6):
        observer = Observer()
        for number, event in enumerate(events):
            if not observer.take(number, event):
                break
            modes.add(observer.access.mode)
    assert modes == set(Mode)
