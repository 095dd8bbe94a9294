"""raftexample's watches in virtual time, with a short history: what they send, and when they are woken."""

import asyncio
import json
from contextvars import ContextVar
from itertools import pairwise
from random import Random
from types import SimpleNamespace

import pytest
from virtual_time import run

from examples.raftexample.api import feeds, watches
from examples.raftexample.store import NEWEST_FORMAT, Store, command, delete, put, raise_format
from examples.raftexample.store.commands import advance_revision
from pyraft.blocks import history
from pyraft.host import Request

READER = ContextVar("reader")


@pytest.fixture(autouse=True)
def _short_history_and_no_sockets(monkeypatch):
    for module in (history, feeds):
        monkeypatch.setattr(module, "MAX_EVENTS", 64)
        monkeypatch.setattr(module, "MAX_BYTES", 2400)
    monkeypatch.setattr(watches, "MAX_CHANGE_BYTES", 500)
    monkeypatch.setattr(watches, "web", SimpleNamespace(StreamResponse=lambda headers: READER.get()))


class Reader:
    """A client's watch. It stands for the request and for the response, and takes `seconds` to accept each write."""

    def __init__(self, node, prefix, since=None, until=None, seconds=0):
        self.prefix, self.until, self.seconds, self.lines, self.times, self.error = prefix, until, seconds, [], [], None
        request = SimpleNamespace(protocol=self, method="GET", transport=None, headers={})
        asked = SimpleNamespace(
            request=request, raw=lambda _: prefix, number={"from": since, "to": until}.get, flag=lambda *_: True
        )
        asked.check_access = lambda: None
        READER.set(self)
        self.task = asyncio.create_task(node.watches.serve(asked))

    async def prepare(self, request):
        pass

    async def write(self, data):
        for line in map(json.loads, data.splitlines()):
            if "error" in line:
                self.error = line["code"]
            else:
                self.lines.append((line["revision"], line["changes"]))
                self.times.append(asyncio.get_running_loop().time())
        if self.seconds:
            await asyncio.sleep(self.seconds)

    @property
    def position(self):
        return self.lines[-1][0]


class Node:
    """A follower's store with its watches, the leader's store, and the model: a list of all changes by revision."""

    def __init__(self):
        self.store, self.leader, self.keys, self.model = Store(), Store(), set(), {}
        self.watches = watches.Watches(SimpleNamespace(get=self.read), self, self.store, 256)
        self.store.apply(self.commit(raise_format(NEWEST_FORMAT)))

    async def read(self, forward=True):
        pass

    def commit(self, data):
        self.leader.apply([Request(1, 1, data)])
        return [Request(1, 1, data)]

    def commit_writes(self, writes):
        changes = [
            {"key": key, "deleted": True} if value is None else {"key": key, "value": value}
            for key, value in writes.items()
            if value is not None or key in self.keys
        ]
        if changes:
            self.model[self.leader.revision + 1] = changes
        self.keys = (self.keys | writes.keys()) - {key for key, value in writes.items() if value is None}
        items = [delete(key.encode()) if to is None else put(key.encode(), to.encode()) for key, to in writes.items()]
        return self.commit(command(*items))

    async def write(self, key, size=0, pause=0.05):
        self.store.apply(self.commit_writes({key: "x" * size}))
        await asyncio.sleep(pause)

    def expected(self, prefix, first, last):
        below = {
            revision: [change for change in changes if change["key"].encode().startswith(prefix)]
            for revision, changes in self.model.items()
            if first <= revision <= last
        }
        return [(revision, changes) for revision, changes in below.items() if changes]


def draw_writes(random):
    keys = random.choice([["a", "a/1", "a/2", "ab", "b/1"], ["0", "a.", "b", "c"], ["c", "d", "e"]])
    if random.random() < 0.7:
        return {
            random.choice(keys): "x" * random.choice([0, 2, 2, 2, 40, 40, 400, 400, 2390 * (random.random() < 0.2)])
        }
    return {key: random.choice([None, "t"]) for key in random.sample(keys, random.randint(2, 3))}


@pytest.mark.histories
@pytest.mark.parametrize("seed", range(30))
def test_watches_miss_and_repeat_no_change_and_a_client_can_resume_from_each_position(seed):
    random = Random(seed)

    async def main():
        node, readers, resumed = Node(), [], {}
        store = node.store
        for _ in range(100):
            match random.choices(["apply", "watch", "snapshot", "advance"], [80, 15, 4, 0.3])[0]:
                case "apply":
                    count = random.choice([1] * 10 + [2, 5, 30, 70])
                    store.apply([one for _ in range(count) for one in node.commit_writes(draw_writes(random))])
                case "watch":
                    prefix = random.choice([b"", b"a", b"a/", b"a/2", b"b/", b"idle", b"\xff"])
                    since = random.choice([None, random.randint(store.oldest_change, store.revision + 1)])
                    until = random.choice([None, None, store.revision + random.randrange(30)])
                    readers.append(Reader(node, prefix, since, until, random.choice([0, 0, 0.02, 0.4, 2])))
                    await asyncio.sleep(0)
                case "snapshot":
                    for _ in range(random.choice([0, 3, 10, 60])):
                        node.commit_writes(draw_writes(random))
                    store.install(node.leader.capture()())
                    await asyncio.sleep(random.choice([0, 0.02]))  # The host tells of a snapshot a moment later.
                    store.on_change()
                case "advance":
                    store.apply(node.commit(advance_revision(store.revision + 2**40)))
            if pause := random.choice([0, 0.001, 0.004, 0.03, 0.3, 0.3]):
                await asyncio.sleep(pause)
            for reader in [one for one in readers if pause == 0.3 and not one.seconds and not one.task.done()]:
                assert node.expected(reader.prefix, reader.position + 1, store.revision) == [], "a change is late"
                assert reader.position + 1 >= store.oldest_change, "the client could not resume"
                if random.random() < 0.05:
                    resumed[reader, reader.position] = Reader(node, reader.prefix, reader.position + 1, reader.until)
                    await asyncio.sleep(0)
            readers += [one for one in resumed.values() if one not in readers]
        await asyncio.sleep(60)
        node.watches.close()
        await asyncio.gather(*(reader.task for reader in readers))

        for reader in readers:
            positions = [revision for revision, _ in reader.lines]
            assert positions == sorted(positions)
            sent = [line for line in reader.lines if line[1]]
            assert sent == node.expected(reader.prefix, positions[0] + 1, reader.position)
            if reader.error is None:
                assert reader.position == max(reader.until, positions[0])
            elif reader.error == "not_served":
                assert reader.position == store.revision
        assert all(reader.lines[0][0] == position for (_, position), reader in resumed.items())
        assert any(changes for reader in readers for _, changes in reader.lines)

    run(main())


def test_a_write_wakes_no_watch_of_other_keys(monkeypatch):
    """A watch that is woken reads the history, so count the reads. One is for all the watches together."""

    async def main():
        node, reads = Node(), []
        idle = [Reader(node, b"%s/%d" % (side, number)) for side in (b"a", b"z") for number in range(125)]
        await asyncio.sleep(1)
        monkeypatch.setattr(
            node.store, "changes", lambda *given, read=node.store.changes: reads.append(1) or read(*given)
        )
        for _ in range(5):
            await node.write("busy")
        assert len(reads) == 5
        assert {len(reader.lines) for reader in idle} == {1}

    run(main())


def test_a_watch_is_moved_past_other_keys_while_its_client_is_slow_and_counts_them_towards_its_next_position():
    async def main():
        node = Node()
        reader = Reader(node, b"mine", seconds=1)
        await asyncio.sleep(1.5)
        await node.write("mine")
        for _ in range(4):
            await node.write("other")
        await asyncio.sleep(1)
        for _ in range(4):
            await node.write("other")
        assert [revision for revision, _ in reader.lines] == [1, 2, 9]

    run(main())


def test_a_watch_ends_at_its_last_revision_even_if_that_changes_another_key():
    async def main():
        node = Node()
        reader = Reader(node, b"mine", until=3)
        await asyncio.sleep(1)
        await node.write("other")
        await node.write("other")
        assert reader.task.done()
        assert reader.lines == [(1, []), (3, [])]

    run(main())


@pytest.mark.parametrize("pause", [0.9, 4.9, 30])
@pytest.mark.parametrize("has_snapshots", [False, True])
def test_a_watch_is_silent_for_five_seconds_at_most(pause, has_snapshots):
    async def main():
        node = Node()
        reader = Reader(node, b"mine")
        while asyncio.get_running_loop().time() < 16:
            await node.write("other", pause=pause)
            if has_snapshots:
                node.store.install(node.leader.capture()())
                node.store.on_change()
        assert reader.times[-1] >= 11
        assert max(later - earlier for earlier, later in pairwise(reader.times)) == pytest.approx(5)

    run(main())


@pytest.mark.parametrize("prefix", [b"", b"\xff", b"\xff\xff", b"a\xff", b"a\xfe"])
@pytest.mark.parametrize("suffix", [b"", b"\x00", b"\xff\xff"])
def test_a_write_at_either_end_of_a_prefix_wakes_its_watch(prefix, suffix):
    async def main():
        node = Node()
        reader = Reader(node, prefix)
        await asyncio.sleep(1)
        node.store.apply(node.commit(command(put(prefix + suffix, b""))))
        await asyncio.sleep(0.1)
        assert [len(changes) for _, changes in reader.lines] == [0, 1]

    run(main())


def test_a_watch_without_a_last_revision_follows_a_restored_store_even_on_32_bits(monkeypatch):
    async def main():
        node = Node()
        node.store.apply(node.commit(advance_revision(2**62)))
        with monkeypatch.context() as patch:
            patch.setattr("sys.maxsize", 2**31 - 1)
            reader = Reader(node, b"mine")
            await asyncio.sleep(1)
        await node.write("mine")
        assert reader.lines == [(2**62, []), (2**62 + 1, [{"key": "mine", "value": ""}])]

    run(main())
