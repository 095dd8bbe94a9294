"""One wrapper can hold a RawNode, a RecordingNode or another wrapper, because each of them has `raw`."""

from contextlib import closing

import pytest

from examples import lease_clock
from pyraft import Config, Duties, MemoryStorage, Peer, RawNode, ReadyLoop
from pyraft.io import Transport
from rafttest.record import Player, RecordingNode, read_segment


class Applying(Duties):
    def __init__(self):
        self.data = []

    def channel(self, to):
        return len

    def apply(self, entries):
        self.data += [entry.data for entry in entries if entry.data]


class NamedRaw:
    """A wrapper that keeps its node in `raw` itself."""

    def __init__(self, raw):
        self.raw = raw

    def __getattr__(self, name):
        return getattr(self.raw, name)


@pytest.fixture(autouse=True)
def clock_by_which_a_tick_is_always_due(monkeypatch):
    monkeypatch.setattr(lease_clock, "monotonic", iter(range(10_000)).__next__)


def clocked(node):
    return lease_clock.Clocked(node, 1)


def commit_a_write(node, log):
    Transport(node, group="g", listen="127.0.0.1:0")
    node.bootstrap([Peer(1)])
    loop, duties = ReadyLoop(), Applying()
    loop.add(node, log, duties)
    for _ in range(30):
        loop.tick()
        loop.run()
    node.propose(b"write")
    loop.run()
    return duties.data


@pytest.mark.parametrize("wrap", [lambda node: node, clocked, NamedRaw, lambda node: clocked(NamedRaw(node))])
def test_transport_and_ready_loop_find_the_raw_node_in_a_wrapper(wrap):
    raw = RawNode(Config(id=1, storage=(log := MemoryStorage())))
    node = wrap(raw)
    assert node.raw is raw
    assert commit_a_write(node, log) == [b"write"]


def test_recording_of_a_wrapped_node_replays(tmp_path):
    with closing(RecordingNode(Config(id=1, storage=(log := MemoryStorage())), tmp_path)) as recorder:
        assert commit_a_write(clocked(recorder), log) == [b"write"]
    assert [Player(read_segment(path)).play() for path in tmp_path.glob("*.rec")] == [None]


def test_transport_refuses_a_wrapper_whose_raw_is_another_wrapper():
    node = NamedRaw(clocked(RawNode(Config(id=1, storage=MemoryStorage()))))
    with pytest.raises(TypeError, match=r"NamedRaw\.raw is a Clocked; expected the innermost RawNode"):
        Transport(node, group="g", listen="127.0.0.1:0")
