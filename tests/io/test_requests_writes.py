"""The writes and reads of `Requests`: their results, their cancellation, and when they end."""

import asyncio
import functools
import gc
import json

import pytest
from request_nodes import AT_ONCE, address_of, in_virtual_time
from waiting import until

from pyraft.io import Limits, NotServedError

pytestmark = pytest.mark.slow


def begin(node, *commands, **options):
    return [asyncio.ensure_future(node.requests.write(command, **options)) for command in commands]


async def outcomes(calls):
    return await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.parametrize("case", [1, 2], ids=["leader", "follower"])
@in_virtual_time
async def test_writes_of_one_turn_share_an_entry_in_their_order_and_each_gets_its_result(nodes, case):
    await nodes.found(3)
    calls = begin(nodes[case], "a") + begin(nodes[case], ("b", 1), repeatable=True) + begin(nodes[case], {1: None})
    assert await outcomes(calls) == [0, 1, 2]
    for node in nodes.values():
        await node.requests.read()
        assert node.entries == [["a", ["b", 1], {"1": None}]]


@pytest.mark.parametrize("case", [object(), b"bytes", ("pair", b"bytes"), {"set": {1}}, "x" * 1000, ["x" * 1000]])
@in_virtual_time
async def test_invalid_command_raises_value_error_and_the_others_of_its_turn_are_applied(nodes, case):
    await nodes.found(1, config={"max_entry_size": 1000})
    first, error, last = await outcomes(begin(nodes[1], "a", case, "b"))
    assert (first, type(error), last) == (0, ValueError, 1)
    assert nodes[1].commands == ["a", "b"]


@pytest.mark.parametrize("case", [lambda _: 1 / 0, lambda _: [], lambda _: None], ids=["raises", "too few", "none"])
@in_virtual_time
async def test_command_that_does_not_decode_is_not_proposed(nodes, case):
    await nodes.found(1, decode=lambda data: case(data) if b"bad" in data else json.loads(data))
    first, error, last = await outcomes(begin(nodes[1], "a", "bad", "b"))
    assert (first, type(error), last) == (0, ValueError, 1)
    assert nodes[1].entries == [["a", "b"]]


@in_virtual_time
async def test_most_deeply_nested_command_that_is_accepted_also_decodes_in_a_deep_stack(nodes):
    def nested(depth):
        return functools.reduce(lambda inner, _: [inner], range(depth), 0)

    def decode_below(frames, text):
        return decode_below(frames - 1, text) if frames else json.loads(text)

    await nodes.found(1)
    accepted, refused = 1, 2**18
    while refused - accepted > 1:
        depth = (accepted + refused) // 2
        [outcome] = await outcomes(begin(nodes[1], nested(depth)))
        accepted, refused = (accepted, depth) if isinstance(outcome, ValueError) else (depth, refused)
    assert accepted > 100
    assert decode_below(100, "[" * accepted + "]" * accepted)


@in_virtual_time
async def test_commands_that_fail_only_together_get_entries_of_their_own(nodes):
    await nodes.found(1, encode=lambda commands: json.dumps(commands[:1]).encode())
    assert await outcomes(begin(nodes[1], *"abc")) == [0, 1, 2]
    assert nodes[1].entries == [["a"], ["b"], ["c"]]


@in_virtual_time
async def test_largest_command_fits_exactly_and_many_are_divided_in_their_order(nodes):
    await nodes.found(1, config={"max_entry_size": 100})
    largest = "x" * (100 - 19 - len('[""]'))
    commands = [largest, *map(str, range(100)), largest]
    assert await outcomes(begin(nodes[1], *commands)) == list(range(102))
    assert nodes[1].commands == commands
    with pytest.raises(ValueError, match="max_entry_size"):
        await nodes[1].requests.write(largest + "x")


@in_virtual_time
async def test_entry_exceeds_a_mebibyte_only_for_a_single_command(nodes):
    await nodes.found(1)
    await asyncio.gather(*begin(nodes[1], "x" * 2_000_000, *["y" * 400_000] * 4))
    assert len(nodes[1].commands) == 5
    assert all(len(entry) == 1 or len(json.dumps(entry)) <= 2**20 for entry in nodes[1].entries)


@in_virtual_time
async def test_waiting_writes_are_checked_again_if_the_entry_size_shrinks(nodes):
    await nodes.found(3)
    await nodes.isolate(2)
    calls = begin(nodes[2], "a" * 60, "b" * 200, "c" * 60)
    await asyncio.sleep(0.1)
    nodes[2].node.max_entry_size = 100
    await asyncio.sleep(0.3)
    nodes.network.heal()
    first, error, last = await outcomes(calls)
    assert (first, type(error), last) == (0, ValueError, 1)


@pytest.mark.parametrize("case", [lambda shared: shared, lambda shared: ("set", shared)], ids=["list", "in a tuple"])
@in_virtual_time
async def test_command_is_written_as_it_was_at_the_call(nodes, case):
    await nodes.found(1)
    shared = ["before"]
    [call] = begin(nodes[1], case(shared))
    await asyncio.sleep(0)
    shared[0] = "after"
    await call
    assert "before" in repr(nodes[1].commands)


@in_virtual_time
async def test_write_that_is_cancelled_in_its_own_turn_is_not_proposed(nodes):
    await nodes.found(1)
    first, cancelled, last = begin(nodes[1], "a", "cancelled", "b")
    await asyncio.sleep(0)
    cancelled.cancel()
    assert await outcomes([first, last]) == [0, 1]
    assert nodes[1].entries == [["a", "b"]]


@in_virtual_time
async def test_submitted_writes_begin_without_being_awaited_and_a_cancelled_one_is_not_proposed(nodes):
    await nodes.found(3)
    first, cancelled, last = map(nodes[2].requests.submit, ("a", "cancelled", "b"))
    cancelled.cancel()
    await until(last.done)
    assert (first.result(), last.result(), nodes[2].entries) == (0, 1, [["a", "b"]])
    with pytest.raises(ValueError, match="cannot be encoded"):
        nodes[2].requests.submit(object())


@pytest.mark.parametrize("case", [[], ["kept"]], ids=["alone", "beside another"])
@in_virtual_time
async def test_write_that_is_cancelled_while_there_is_no_leader_is_never_proposed(nodes, case):
    await nodes.found(3)
    await nodes.isolate(2)
    cancelled, *others = begin(nodes[2], "cancelled", *case)
    await asyncio.sleep(0.6)
    cancelled.cancel()
    nodes.network.heal()
    assert await outcomes(others) == [0] * len(case)
    await asyncio.sleep(6)
    assert nodes[1].entries == ([case] if case else [])


@in_virtual_time
async def test_new_leader_gets_only_the_repeatable_writes_that_are_still_awaited(nodes):
    await nodes.found(3)
    nodes.cut_off(1)
    cancelled, kept = begin(nodes[2], "cancelled", "kept", repeatable=True)
    [once] = begin(nodes[2], "once")
    await asyncio.sleep(0.3)
    cancelled.cancel()
    error = await nodes.not_served(once, within=3)
    assert (error.reason, error.may_still_happen) == ("the leader has changed", True)
    assert await asyncio.wait_for(kept, AT_ONCE) == 0
    await asyncio.sleep(6)
    assert nodes[3].commands == ["kept"]


@in_virtual_time
async def test_slow_write_is_proposed_once(nodes):
    await nodes.found(3)
    nodes.network.link_seconds[2] = 0.4
    assert await nodes[2].requests.write("slow") == 0
    await asyncio.sleep(3)
    assert nodes[1].commands == ["slow"]


@in_virtual_time
async def test_cancelling_a_proposed_write_leaves_the_results_of_the_others_in_place(nodes):
    await nodes.found(3)
    cancelled, kept = begin(nodes[2], "a", "b")
    await asyncio.sleep(0.0015)
    cancelled.cancel()
    assert await kept == 1


@pytest.mark.parametrize("case", [1, 256, 257, 1000])
@in_virtual_time
async def test_callers_that_write_again_when_answered_share_one_entry_again(nodes, case):
    async def write_twice(number):
        return [await nodes[2].requests.write([turn, number]) for turn in range(2)]

    await nodes.found(3)
    assert await asyncio.gather(*map(write_twice, range(case))) == [[n, case + n] for n in range(case)]
    assert nodes[2].entries == [[[turn, number] for number in range(case)] for turn in range(2)]


@pytest.mark.parametrize("case", [2**20, 500], ids=["one entry", "many entries"])
@in_virtual_time
async def test_many_writes_are_answered_in_their_order_although_the_node_stops_meanwhile(nodes, case):
    await nodes.found(1, config={"max_entry_size": case})
    answered = []
    calls = [nodes[1].requests.submit(number) for number in range(2000)]
    for call in calls:
        call.add_done_callback(answered.append)
    await calls[0]
    assert calls[-2].cancel()
    await nodes.stop(1)
    await asyncio.wait(calls)
    answered.remove(calls[-2])
    assert [call.result() for call in answered] == [*range(1998), 1999]


@in_virtual_time
async def test_many_writes_wait_for_few_turns_of_a_slow_loop(nodes):
    await nodes.found(1)
    loop, turns = asyncio.get_running_loop(), 0
    calls = [nodes[1].requests.submit(number) for number in range(5000)]
    await calls[0]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "time", lambda: nodes.now() + 0.05 * turns)
        while not calls[-1].done():
            turns += 1
            await asyncio.sleep(0)
    assert 1 <= turns <= 2


@in_virtual_time
async def test_repeatable_write_whose_result_is_in_a_snapshot_is_proposed_again(nodes):
    class Deaf:
        is_deaf = False

        def __init__(self, node):
            self.raw = node

        def __getattr__(self, name):
            return getattr(self.raw, name)

        def step(self, m):
            if not self.is_deaf:
                self.raw.step(m)

    await nodes.found(3, wrap=Deaf, timeout=20)
    nodes[1].snapshot_every = 1
    nodes[2].node.is_deaf = True
    [call] = begin(nodes[2], "twice", repeatable=True)
    for _ in range(8):
        await asyncio.sleep(0.5)
        await nodes[1].requests.write("other")
        nodes[1].node.report_unreachable(2)  # The leader keeps no entries for such a follower.
    nodes[2].node.is_deaf = False
    assert await call == 9
    assert nodes[2].entries == [["twice"]]


@in_virtual_time
async def test_request_without_a_quorum_ends_at_its_timeout_and_tells_whether_it_may_happen(nodes):
    await nodes.found(3, timeout=3.1)
    nodes.cut_off(1)
    for may_happen in (True, False):  # The leader steps down meanwhile.
        began = nodes.now()
        write, read = await outcomes([nodes[1].requests.write("a"), nodes[1].requests.read()])
        assert (write.may_still_happen, read.may_still_happen) == (may_happen, False)
        assert nodes.now() - began == pytest.approx(3.1, abs=0.01)


@in_virtual_time
async def test_lost_write_whose_repeat_cannot_be_encoded_may_still_happen(nodes):
    await nodes.found(3, encode=lambda commands: json.dumps(commands).encode() if len(commands) == 2 else None)
    nodes.cut_off(1)
    call, cancelled = begin(nodes[2], "a", "b", repeatable=True)
    await asyncio.sleep(0.1)
    cancelled.cancel()
    assert (await nodes.not_served(call, within=3)).may_still_happen


@in_virtual_time
async def test_waiting_requests_go_to_a_new_leader_at_once(nodes):
    await nodes.found(3)
    await nodes.isolate(2)
    calls = [*begin(nodes[2], "a"), asyncio.ensure_future(nodes[2].requests.read())]
    await asyncio.sleep(0.01)
    nodes.network.heal()
    await until(lambda: nodes[2].leader)
    assert await asyncio.wait_for(asyncio.gather(*calls), AT_ONCE) == [0, None]


@in_virtual_time
async def test_follower_that_does_not_forward_refuses_a_write_at_once(nodes):
    await nodes.found(2, config={"disable_proposal_forwarding": True})
    assert not (await nodes.not_served(nodes[2].requests.write("a"), AT_ONCE)).may_still_happen


@in_virtual_time
async def test_read_on_a_distant_node_sees_a_write_that_ended_while_an_earlier_read_was_under_way(nodes):
    await nodes.found(3)
    nodes.network.link_seconds[3] = 0.3
    earlier = asyncio.ensure_future(nodes[3].requests.read())
    await asyncio.sleep(0.4)
    await nodes[1].requests.write("a")
    await nodes[3].requests.read()
    assert nodes[3].commands == ["a"]
    await earlier


@in_virtual_time
async def test_read_that_a_dead_leader_has_swallowed_is_asked_again(nodes):
    await nodes.found(3)
    nodes.cut_off(1)
    await asyncio.wait_for(nodes[2].requests.read(), 3)


@in_virtual_time
async def test_closing_the_transport_ends_waiting_and_later_calls_at_once(nodes):
    await nodes.found(3)
    requests = nodes[1].requests
    await requests.add_member(4, address_of(4))
    removal = asyncio.ensure_future(requests.remove_member(2))  # It waits for the learner.
    await asyncio.sleep(0.1)
    nodes.cut_off(1)

    def calls():
        return map(asyncio.ensure_future, [requests.write("a"), requests.read(), requests.add_member(5, address_of(5))])

    waiting = [*calls(), removal]
    await asyncio.sleep(0.01)
    handing_over = asyncio.ensure_future(requests.hand_over())
    await asyncio.sleep(0.1)
    await nodes.stop(1)
    errors = await asyncio.wait_for(outcomes([*waiting, *calls(), requests.remove_member(2)]), AT_ONCE)
    assert {type(error) for error in errors} == {NotServedError}
    assert [error.may_still_happen for error in errors] == [True] + [False] * 7
    await asyncio.wait_for(handing_over, AT_ONCE)


@in_virtual_time
async def test_failed_save_ends_the_waiting_calls(nodes):
    await nodes.found(1)
    nodes[1].storage.save = lambda *_: 1 / 0
    assert (await nodes.not_served(nodes[1].requests.write("a"), AT_ONCE)).may_still_happen
    assert isinstance(await nodes.failure_of(1), ZeroDivisionError)


@in_virtual_time
async def test_answered_requests_leave_neither_cycles_nor_their_commands_behind(nodes):
    await nodes.found(1)
    requests = nodes[1].requests
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        for _ in range(5):
            await requests.write(("a", 1))
            await requests.read()
        gc.collect()
        ours = [one for one in gc.garbage if type(one).__module__.startswith("pyraft.io")]
        ours += [one for one in gc.garbage if isinstance(one, asyncio.Future)]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert ours == []
    await asyncio.sleep(1)
    assert not [one for one in gc.get_objects() if type(one).__name__ in ("_Write", "_Read") and hasattr(one, "tag")]


async def submit_in_turns(node, commands, **options):
    """Submit each command as an entry of its own, at times that are out of step with the retries."""
    calls = []
    for command in commands:
        calls.append(node.requests.submit(command, **options))
        await asyncio.sleep(0.03)
    return calls


@in_virtual_time
async def test_writes_that_the_node_drops_during_a_failed_transfer_keep_their_order(nodes):
    await nodes.found(3)
    nodes.cut_off(2)
    nodes[1].node.transfer_leader(2)
    assert await outcomes(await submit_in_turns(nodes[1], range(60))) == list(range(60))


@in_virtual_time
async def test_repeated_writes_keep_their_order_and_precede_later_ones(nodes):
    await nodes.found(3)
    nodes.network.link_seconds[2] = 0.05  # So a new leader is known for a while before its first entry is applied.
    nodes.cut_off(1)
    assert await outcomes(await submit_in_turns(nodes[2], range(100), repeatable=True)) == list(range(100))


@pytest.mark.parametrize("case", [False, True], ids=["cancelled", "divided"])
@in_virtual_time
async def test_entry_that_is_encoded_again_keeps_its_place_also_for_the_next_leader(nodes, case):
    await nodes.found(3)
    nodes[1].node.transfer_leader(3)
    nodes.cut_off(1)
    first = [nodes[1].requests.submit(letter * 60, repeatable=True) for letter in "ab"]
    await asyncio.sleep(0.01)
    later = await submit_in_turns(nodes[1], "cd", repeatable=True)
    if case:
        nodes[1].node.max_entry_size = 100
    else:
        first.pop().cancel()
    await until(lambda: nodes[2].leader not in (0, 1))
    nodes.network.heal()
    assert await outcomes(first + later) == list(range(len(first + later)))


@pytest.mark.parametrize("case", [1, 2], ids=["leader", "follower"])
@in_virtual_time
async def test_burst_beyond_what_the_leader_admits_is_applied_in_order_without_a_retry(nodes, case):
    await nodes.found(3, config={"max_uncommitted_entries_size": 8000, "max_entry_size": 1000})
    calls = [nodes[case].requests.submit("x" * 900) for _ in range(30)]
    assert await asyncio.wait_for(outcomes(calls), 0.2) == list(range(30))


@pytest.mark.parametrize("case", [Limits(queued_bytes=8000), Limits(queued_messages=8)], ids=["bytes", "messages"])
@in_virtual_time
async def test_burst_at_a_follower_does_not_overflow_its_own_send_queue(nodes, case):
    await nodes.found(3, config={"max_entry_size": 1000}, limits=case)
    assert await outcomes([nodes[2].requests.submit("x" * 900) for _ in range(30)]) == list(range(30))


@in_virtual_time
async def test_entry_that_the_old_leader_has_committed_is_not_proposed_to_the_new_one(nodes):
    await nodes.found(3)
    nodes.network.cut |= {(1, 2)}
    calls = begin(nodes[2], "again", repeatable=True) + begin(nodes[2], "once")
    await until(lambda: nodes[1].commands)
    nodes.cut_off(1)
    assert await outcomes(calls) == [0, 1]
    assert await nodes[2].requests.write("later") == 2
