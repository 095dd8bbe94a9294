"""What each method of a Group does to the nodes of a scripted run, and how it refuses a misuse."""

import asyncio
import os
import random
import threading
import time
import uuid
from contextlib import asynccontextmanager, closing
from datetime import datetime

import pytest
from registers import Registers, changed

from pyraft import ProposalDroppedError
from raftpb import MessageType
from rafttest.linearizability import Get, Put
from rafttest.loop_sim import Group, run
from rafttest.record import RecordingNode

pytestmark = pytest.mark.slow


def play(script, program=None, seed=1, size=3):
    result = run(seed, program=program or Registers(), size=size, script=script, pages=None)
    assert result, str(result)
    return result


def followers(group):
    return sorted({1, 2, 3} - {group.leader})


def now():
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize(("seed", "size"), [(1, 1), (2, 2), (3, 3), (4, 5)])
def test_script_begins_when_all_nodes_serve_and_know_their_leader(seed, size):
    async def script(group):
        assert isinstance(group, Group)
        for id in range(1, size + 1):
            assert group.node(id).place.peers[id] == group.address(id)
            assert await group.on(id, lambda node: node.raft.basic_status().soft_state.leader) == group.leader

    result = play(script, seed=seed, size=size)
    assert result.unchecked == []


def test_nothing_happens_unless_the_script_asks_for_it():
    async def script(group):
        leader = group.leader
        await asyncio.sleep(30)
        assert group.leader == leader
        assert group.node(1).values == {}

    counts = play(script).counts
    assert [counts[what] for what in ("elections", "kills", "power losses", "calls answered")] == [1, 0, 0, 0]


def test_seed_decides_the_run_with_the_clocks_and_random_numbers_of_its_script():
    seen = []

    async def script(group):
        begin = time.monotonic(), time.time()
        await asyncio.sleep(2)
        assert (time.monotonic() - begin[0], time.time() - begin[1]) == pytest.approx((2, 2), abs=1e-3)
        seen.append((datetime.now(), uuid.uuid4(), os.urandom(4), random.random(), random.Random().random()))
        await asyncio.sleep(random.Random().random())
        await group.call(random.randint(1, 3), Put("a", 1))

    one, same, other = (play(script, seed=seed).trace_hash for seed in (1, 1, 2))
    assert one == same != other
    assert seen[0] == seen[1]
    assert not set(seen[0][1:]) & set(seen[2][1:])


def test_any_function_that_returns_an_awaitable_is_a_script():
    assert play(lambda group: group.call(1, Put("a", 1))).counts["calls answered"] == 1


# -- call, on and until


def test_call_returns_the_result_or_raises_the_listed_error_without_a_retry():
    async def script(group):
        leader, (one, other) = group.leader, followers(group)
        assert await group.call(one, Put("a", 1)) is None
        assert await group.call(other, Get("a")) == 1
        group.kill(leader)
        group.kill(other)
        await asyncio.sleep(5)
        with pytest.raises(ProposalDroppedError):
            await group.call(one, Put("a", 2))

    counts = play(script, changed(retries=True)).counts
    assert (counts["calls answered"], counts["calls refused"], counts["retries"]) == (2, 1, 0)


def test_on_runs_in_the_process_of_its_node():
    async def where(node):
        await asyncio.sleep(1)
        return os.path.samefile(".", node.place.directory), node.place.id

    async def refuse(_):
        raise TimeoutError("my words")

    async def script(group):
        assert await asyncio.gather(*(group.on(id, where) for id in (1, 2, 3))) == [(True, 1), (True, 2), (True, 3)]
        with pytest.raises(TimeoutError, match=r"^my words$"):
            await group.on(1, refuse)

    play(script)


def test_on_copies_its_result_if_it_can():
    lock = threading.Lock()

    async def script(group):
        before = await group.on(1, lambda node: node.values)
        await group.call(1, Put("a", 1))
        assert (before, group.node(1).values) == ({}, {"a": 1})
        assert await group.on(1, lambda _: lock) is lock

    play(script)


def test_script_cannot_change_a_result_that_the_model_will_check():
    async def script(group):
        await group.call(1, Put("a", [1]))
        (await group.call(1, Get("a"))).clear()

    class Lists:
        def key(self, call):
            return None

        def init(self):
            return 0

        def step(self, state, call, result, is_open):
            return isinstance(call, Put) or result == [1], state

    play(script, changed(model=Lists()))


async def never(*_):
    await asyncio.Event().wait()


WAITS = {
    "call": lambda group: group.call(1, Get("a")),
    "on": lambda group: group.on(1, never),
    "until": lambda group: group.until(lambda: False),
}


@pytest.mark.parametrize("wait", WAITS)
def test_wait_raises_timeout_error_after_a_minute(wait):
    async def script(group):
        begin = now()
        with pytest.raises(TimeoutError):
            await WAITS[wait](group)
        assert now() - begin == pytest.approx(60, abs=0.01)

    play(script, changed(call=never), size=1)


@pytest.mark.parametrize("wait", ["call", "on"])
def test_request_ends_with_its_process(wait):
    async def script(group):
        request, begin = asyncio.create_task(WAITS[wait](group)), now()
        await asyncio.sleep(1)
        group.kill(1)
        with pytest.raises(TimeoutError, match="node 1 has not answered: the process has ended"):
            await request
        assert now() - begin == pytest.approx(1)

    play(script, changed(call=never), size=1)


@pytest.mark.parametrize("cancels_calls", [False, True])
def test_cancellation_reaches_the_node_only_if_the_program_expects_it(cancels_calls):
    async def script(group):
        leader = group.leader
        group.partition([leader])
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(group.call(leader, Put("a", 1)), 0.1)
        await asyncio.sleep(0.1)
        assert len(group.node(leader).waiting) == (0 if cancels_calls else 1)

    play(script, changed(cancels_calls=cancels_calls))


def test_until_returns_the_first_true_value():
    async def script(group):
        values, begin = [], now()
        asyncio.get_running_loop().call_later(2, values.append, "late")
        assert await group.until(lambda: values) == ["late"]
        assert now() - begin == pytest.approx(2, abs=0.002)

    play(script, size=1)


# -- start, stop and kill


@pytest.mark.parametrize("end", ["orderly stops", "kills", "power losses"])
def test_node_stays_down_until_it_is_started_and_keeps_its_log(end):
    async def script(group):
        await group.call(1, Put("a", 1))
        before = group.node(1)
        if end == "orderly stops":
            await group.stop(1)
        else:
            group.kill(1, power=end == "power losses")
        await asyncio.sleep(20)
        assert group.leader is None
        await group.start(1)
        assert group.node(1) is not before
        assert not group.node(1).place.is_first_start
        await group.until(lambda: group.leader)
        assert await group.call(1, Get("a")) == 1

    counts = play(script, size=1).counts
    assert {what for what in ("orderly stops", "kills", "power losses") if counts[what]} == {end}


def test_node_can_be_started_in_the_moment_of_its_end_and_killed_while_it_starts():
    @asynccontextmanager
    async def start(self, place):
        await asyncio.sleep(1)
        async with Registers.start(self, place) as node:
            yield node

    async def script(group):
        group.kill(1)
        starting = asyncio.create_task(group.start(1))
        await asyncio.sleep(0.5)
        with pytest.raises(ValueError, match="node 1 does not serve yet"):
            group.node(1)
        group.kill(1)
        with pytest.raises(TimeoutError, match="node 1 has ended before it served"):
            await starting
        first, second = await asyncio.gather(group.start(1), group.start(1), return_exceptions=True)
        assert (first, str(second)) == (None, "node 1 is already running")
        await asyncio.gather(group.stop(1), group.stop(1))

    play(script, changed(start=start))


def test_start_and_stop_give_up_after_a_minute():
    @asynccontextmanager
    async def start(self, place):
        if place.joins:
            await never()
        async with Registers.start(self, place) as node:
            yield node
            await never()

    async def script(group):
        stop, start = await asyncio.gather(group.stop(1), group.start(2), return_exceptions=True)
        assert repr(stop) == "TimeoutError('node 1 has not stopped after 60 s')"
        assert repr(start) == "TimeoutError('node 2 does not serve after 60 s')"

    play(script, changed(start=start), size=1)


def test_next_id_starts_a_node_that_joins():
    async def script(group):
        await group.call(1, Put("a", 1))
        await group.start(4)
        assert group.node(4).place.joins
        await group.on(group.leader, lambda node: node.add(4))
        await group.until(lambda: group.node(4).values == {"a": 1})

    play(script)


# -- partition, drop and heal


def test_leader_that_is_cut_off_misses_writes_until_the_network_heals():
    async def script(group):
        old = group.leader
        group.partition([old])
        await group.until(lambda: group.leader not in (None, old))
        await group.call(group.leader, Put("a", 1))
        await asyncio.sleep(5)
        assert group.node(old).values == {}
        group.heal()
        await group.until(lambda: group.node(old).values == {"a": 1})

    play(script)


def test_nodes_of_one_side_reach_each_other_and_partitions_add_up():
    async def script(group):
        leader, (one, other) = group.leader, followers(group)
        group.partition((id for id in (leader, one)), {other})
        await group.call(one, Put("a", 1))
        group.partition([one])
        await asyncio.sleep(10)
        assert (group.leader, group.node(other).values) == (None, {})

    play(script)


@pytest.mark.parametrize("side", [[1], [2]])
def test_partition_holds_for_a_node_that_starts_or_restarts_later(side):
    async def script(group):
        await group.call(1, Put("a", 1))
        group.partition(side)
        await group.start(2)
        await group.on(1, lambda node: node.add(2))
        await asyncio.sleep(5)
        group.kill(2)
        await group.start(2)
        await asyncio.sleep(5)
        assert group.node(2).values == {}
        group.heal()
        await group.until(lambda: group.node(2).values)

    play(script, size=1)


def test_drop_loses_the_messages_that_match_any_condition_until_the_network_heals():
    async def script(group):
        leader, ids = group.leader, followers(group)
        for id in ids:
            group.drop(lambda m, to=id: m.to == to and m.type is MessageType.MsgApp)
        with pytest.raises(TimeoutError):
            await group.call(leader, Put("a", 1))
        assert group.leader == leader, "the heartbeats arrive"
        group.heal()
        await group.until(lambda: all(group.node(id).values for id in ids))

    play(script)


def test_drop_is_asked_once_for_each_message_of_a_recorded_node():
    def make_raft(self, config, stack):
        return stack.enter_context(closing(RecordingNode(config, "recording")))

    async def script(group):
        seen = []
        group.drop(seen.append)
        await asyncio.sleep(1)
        assert len(seen) == len(set(map(id, seen))) > 10

    play(script, changed(make_raft=make_raft))


# -- misuse

WITH_AN_ID = {
    "node": lambda group, n: group.node(n),
    "call": lambda group, n: group.call(n, Get("a")),
    "on": lambda group, n: group.on(n, never),
    "stop": lambda group, n: group.stop(n),
    "kill": lambda group, n: group.kill(n),
    "start": lambda group, n: group.start(n),
    "partition": lambda group, n: group.partition([1], [n]),
}


@pytest.mark.parametrize("method", WITH_AN_ID)
def test_method_refuses_an_unknown_id_and_a_node_that_is_down(method):
    async def script(group):
        for id in (0, -1, 5, None, "1", 1.0, True, [1]):
            with pytest.raises(ValueError, match=r"there is no node .*: the ids are 1 to 3"):
                await WITH_AN_ID[method](group, id)
        await group.call(1, Put("a", 1))  # Nothing was cut off or stopped.
        if method not in ("start", "partition"):
            group.kill(2)
            with pytest.raises(ValueError, match="node 2 is down"):
                await WITH_AN_ID[method](group, 2)

    play(script)


def test_other_bad_arguments_raise_in_the_script():
    async def script(group):
        for error, words, misuse in [
            (ValueError, "node 1 is already running", lambda: group.start(1)),
            (ValueError, "None while no node leads", lambda: group.node(None)),
            (ValueError, "expected a positive int", lambda: group.address(0)),
            (TypeError, "expected a collection of ids", lambda: group.partition(1, 2)),
            (ValueError, "at least one side", group.partition),
            (ValueError, "at least one id", lambda: group.partition([1], [])),
            (TypeError, "condition is False; expected a function", lambda: group.until(False)),
            (TypeError, "condition returns a coroutine", lambda: group.until(never)),
            (TypeError, "condition returns a generator", lambda: group.until(lambda: (False for _ in "a"))),
            (TypeError, "function is None", lambda: group.on(1, None)),
            (TypeError, "matches is", lambda: group.drop(MessageType.MsgApp)),
        ]:
            with pytest.raises(error, match=words):
                await misuse()

    play(script, size=1)


async def without_a_group():
    pass


async def with_yield(group):
    yield


@pytest.mark.parametrize("script", ["script", without_a_group, with_yield, lambda group: group.heal()])
def test_run_refuses_a_script_that_is_no_async_function_of_one_argument(script):
    with pytest.raises(TypeError, match="expected an async function of one argument"):
        run(1, program=Registers(), size=1, script=script, pages=None)
