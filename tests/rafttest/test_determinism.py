"""`check_replay` fails state machines that depend on more than their log, and passes nothing without comparing."""

import os
import random
import threading
import time

import pytest

from pyraft.host import Request
from rafttest.determinism import DeterminismError, NotImportableError, check_replay

pytestmark = pytest.mark.slow


class Machine:
    """Each request names what it does."""

    def __init__(self):
        self.state = self.not_captured = 0

    def apply(self, requests):
        return [repr(getattr(self, request.data.decode())()).encode() for request in requests]

    def fine(self):
        self.state += 1

    def fails(self):
        raise ValueError("the same in each process")

    def clock(self):
        return time.time() // 3600

    def dice(self):
        return random.random()

    def process(self):
        return os.getpid()

    def order(self):
        return set("abcdefgh")

    def silent_dice(self):
        self.state = random.getrandbits(64)

    def forgotten(self):
        self.not_captured += 1
        return self.not_captured

    def digest(self):
        return b"%d" % self.state

    def capture(self):
        data = self.digest()
        return lambda: data

    def install(self, data):
        self.state = int(data)


def replay(*names, **options):
    requests = [Request(index, 1, name.encode()) for index, name in enumerate(names, 1)]
    check_replay(Machine, Machine, requests, **options)


@pytest.mark.parametrize("before", ["fine", "fails"])
@pytest.mark.parametrize("name", ["clock", "dice", "process", "order", "silent_dice"])
def test_nondeterministic_request_is_detected_even_after_a_request_that_raises(before, name):
    replay("fine", before, "fine")
    with pytest.raises(DeterminismError, match=f"differs first at b'{name}', at index 3"):
        replay("fine", before, name)


def test_check_replay_detects_a_snapshot_that_omits_part_of_the_state():
    with pytest.raises(DeterminismError, match="a snapshot does not keep"):
        replay("forgotten", "forgotten", snapshots=True)


class MakesNoCopy(Machine):
    encodes_while_applying = True

    def capture(self):
        return self.digest


def test_snapshot_capture_that_does_not_copy_the_state_is_detected():
    requests = [Request(index, 1, b"fine") for index in (1, 2)]
    with pytest.raises(DeterminismError, match="`capture` must copy"):
        check_replay(MakesNoCopy, MakesNoCopy, requests, snapshots=True)


class LocksUntilEncoded(Machine):
    lock = threading.Lock()

    def apply(self, requests):
        with self.lock:
            return super().apply(requests)

    def capture(self):
        def encode():
            data = self.digest()
            self.lock.release()
            return data

        self.lock.acquire()
        return encode


def test_check_replay_accepts_a_state_machine_that_blocks_apply_until_its_snapshot_is_encoded():
    requests = [Request(index, 1, b"fine") for index in (1, 2)]
    check_replay(LocksUntilEncoded, LocksUntilEncoded, requests, snapshots=True)


def test_check_replay_blames_a_clock_and_not_snapshots_if_a_state_machine_reads_the_time():
    with pytest.raises(DeterminismError, match="depends on a clock"):
        replay("fine", "clock", snapshots=True)


def test_check_replay_raises_if_every_request_fails():
    with pytest.raises(NotImportableError, match="every request fails there, the first with ValueError"):
        replay("fails", "fails")


def test_check_replay_warns_if_given_no_requests():
    with pytest.warns(UserWarning, match="compared nothing"):
        replay()
