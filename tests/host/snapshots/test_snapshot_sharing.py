"""A snapshot shares nothing with later requests, also if `capture` or a `LargeDict` has copied nothing."""

import asyncio
import json
import pickle
import threading
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from copy import deepcopy

import pytest
from real_hosts import run
from waiting import until

from pyraft.host import Host, HostOptions, LargeDict

Pair = namedtuple("Pair", "name items")
CAPTURED_BY_0_18 = bytes.fromhex(
    "80049584000000000000008c117079726166742e686f73742e6c61726765948c094c61726765446963749493942981947d94288c065f70"
    "61697273947d94288c0161944b018c0162944b02758c085f6368616e676573947d94288c0163944b03680768008c055f476f6e65949394"
    "298194758c095f6361707475726573944b018c075f6c656e677468944b0275622e"
)


class Shallow:
    """Its encoder waits for `may_encode`."""

    def __init__(self):
        self.items, self.is_encoding, self.may_encode = [], threading.Event(), threading.Event()

    def apply(self, requests):
        self.items += [request.data.decode() for request in requests]
        return [b""] * len(requests)

    def capture(self):
        return self.encode

    def encode(self):
        self.is_encoding.set()
        self.may_encode.wait(30)
        return json.dumps(self.items).encode()

    def install(self, data):
        self.items = json.loads(data)


class ShallowAndAsync(Shallow):
    async def apply(self, requests):
        return super().apply(requests)


class ShallowInThread(Shallow):
    captures_in_thread = True


@pytest.fixture
def options(tmp_path):
    return HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=tmp_path, tick_seconds=0.01)


async def begin_snapshot(host, name, machine):
    group = await host.open_group(name, machine)
    await group.propose(b"before")
    snapshot = asyncio.create_task(group.snapshot())
    await until(machine.is_encoding.is_set)
    return group, snapshot


@pytest.mark.parametrize("kind", [Shallow, ShallowAndAsync, ShallowInThread])
def test_request_that_commits_while_a_capture_is_encoded_counts_once(kind, options):
    async def scenario():
        async with await Host.open(options) as host:
            group, snapshot = await begin_snapshot(host, "items", machine := kind())
            commit = group.status().core.commit
            later = asyncio.create_task(group.propose(b"meanwhile"))
            await until(lambda: group.status().core.commit > commit)
            await (await host.open_group("other", Shallow())).propose(b"")
            machine.may_encode.set()
            await asyncio.gather(snapshot, later)
        async with await Host.open(options) as host:
            await (await host.open_group("items", machine := kind())).read()
            assert machine.items == ["before", "meanwhile"]

    run(scenario())


def test_group_goes_on_beside_its_encoder_if_it_asks_for_that(options):
    class Overlapping(Shallow):
        encodes_while_applying = True

    async def scenario():
        async with await Host.open(options) as host:
            group, snapshot = await begin_snapshot(host, "items", machine := Overlapping())
            await group.propose(b"meanwhile")
            assert not snapshot.done()
            machine.may_encode.set()
            await snapshot

    run(scenario())


def test_paused_group_does_not_wait_for_the_encoders_of_other_groups(options):
    async def scenario():
        async with await Host.open(options) as host:
            machines = [Shallow() for _ in range(4)]
            begun = [await begin_snapshot(host, f"group {number}", one) for number, one in enumerate(machines)]
            for machine, (_, snapshot) in reversed(list(zip(machines, begun, strict=True))):
                machine.may_encode.set()
                assert await snapshot

    run(scenario())


@pytest.mark.parametrize(
    ("value", "change"),
    [
        ([1], lambda value: value.append(2)),
        ({1}, lambda value: value.add(2)),
        (bytearray(b"1"), lambda value: value.append(2)),
        ({"a": (0, [{"b": 1}])}, lambda value: value["a"][1][0].clear()),
        (deque([[1]], maxlen=1), lambda value: value[0].append(2)),
        (defaultdict(list), lambda value: value["a"].append(2)),
        (OrderedDict(a=[1]), lambda value: value["a"].append(2)),
        (Counter("a"), lambda value: value.update("a")),
        (Pair("a", [1]), lambda value: value.items.append(2)),
    ],
)
def test_large_dict_value_that_is_changed_in_place_reaches_no_capture(value, change):
    large, expected, views = LargeDict(), deepcopy(value), []
    large["key"] = deepcopy(value)
    for look_up in (lambda: large["key"], lambda: next(iter(large.values())), lambda: large.pop("key")):
        views.append((large.capture(), deepcopy(expected)))
        change(found := look_up())
        change(expected)
        assert (found, type(found)) == (expected, type(expected))
    assert [dict(view.items())["key"] for view, _ in views] == [then for _, then in views]


def test_captured_large_dict_keeps_assigned_values_other_objects_and_cycles():
    large, lock, cycle = LargeDict(), threading.Lock(), []
    cycle += [cycle, lock]
    large["cycle"] = cycle
    large.capture()
    new = large.setdefault("new", [])
    assert large["new"] is new
    assert large["cycle"] is large["cycle"][0] is not cycle
    assert large["cycle"][1] is lock


def test_large_dict_can_be_iterated_while_its_values_are_replaced():
    large = LargeDict()
    large.update(a=[1], b=[2])
    view = large.capture()
    large.update(b=[3], c=[4])
    for close in (lambda: None, view.close):
        close()
        for key, value in large.items():
            large[key] = [*value, 0]
    assert list(large.items()) == [("a", [1, 0, 0]), ("b", [3, 0, 0]), ("c", [4, 0, 0])]


@pytest.mark.parametrize("wrap", [lambda one: [one], lambda one: (one,), lambda one: {0: one}])
def test_captured_large_dict_copies_a_value_of_any_depth(wrap):
    value = innermost = []
    for _ in range(5000):
        value = wrap(value)
    pairs = LargeDict()
    pairs["key"] = value
    pairs.capture()
    copy = pairs["key"]
    for _ in range(5000):
        copy = copy[0]
    copy.append("later")
    assert innermost == []


def test_pickled_large_dict_has_the_form_of_every_release():
    pairs = LargeDict()
    pairs.update(a=1, b=2)
    pairs.capture()
    pairs["c"] = 3
    del pairs["a"]
    assert pairs.__getstate__() == {"_pairs": {"b": 2, "c": 3}, "_changes": {}, "_captures": 0, "_length": 2}
    for loaded in (pickle.loads(pickle.dumps(pairs)), pickle.loads(CAPTURED_BY_0_18)):
        loaded["d"] = 4
        assert (len(loaded), list(loaded.items())) == (3, [("b", 2), ("c", 3), ("d", 4)])
