"""Which appends `save_and_send(defer_commit=True)` holds back, and for how long. Time is virtual."""

import asyncio

import pytest
import test_deferred_commit
from test_deferred_commit import BEAT, COMMIT, NEXT, SECOND, Tracer, committing

from pyraft import Ready
from raftpb import Entry, EntryType, Message, MessageType

play = test_deferred_commit.play


def empty_append(term=1, index=1, commit=1):
    return Message(MessageType.MsgApp, 2, 1, term, 1, index=index, commit=commit)


def sending(*messages):
    return Ready(messages=list(messages), must_sync=False)


def block_the_loop():
    asyncio.get_running_loop()._now += 0.105


@pytest.mark.parametrize(
    ("ready", "arrivals"),
    [
        (sending(NEXT), [NEXT]),
        (sending(BEAT, COMMIT), [COMMIT, BEAT]),
        (Ready(entries=[SECOND], messages=[COMMIT], must_sync=True), [COMMIT]),
    ],
    ids=["entries", "another message to the peer", "a write to the disk"],
)
def test_append_is_not_held_if_its_ready_has_more_than_a_commit_index(play, ready, arrivals):
    async def scenario(leader):
        await leader.handle(ready)
        assert await leader.arrivals() == arrivals

    play(scenario)


def test_newer_commit_index_replaces_a_held_one_and_leaves_at_its_deadline(play):
    async def scenario(leader):
        for index in (1, 2):
            await leader.handle(sending(empty_append(index=index, commit=index)))
            assert await leader.arrivals(0.0009) == []
        assert await leader.arrivals() == [empty_append(index=2, commit=2)]

    play(scenario)


@pytest.mark.parametrize(
    "other", [empty_append(term=2), empty_append(index=0), empty_append(commit=0)], ids=["term", "index", "commit"]
)
def test_append_of_another_term_or_with_a_lower_index_replaces_no_held_append_and_keeps_the_order(play, other):
    async def scenario(leader):
        later = empty_append(index=2, commit=2)
        await leader.handle(sending(COMMIT))
        await leader.handle(sending(other, later))
        assert await leader.arrivals() == [COMMIT, other, later]

    play(scenario)


def test_append_is_held_for_its_own_2_ms_after_an_earlier_one_was_replaced(play):
    async def scenario(leader):
        await leader.handle(sending(COMMIT))
        await leader.handle(sending(NEXT))
        assert await leader.arrivals(0.0015) == [NEXT]
        await leader.handle(sending(COMMIT))
        assert await leader.arrivals(0.0019) == []
        assert await leader.arrivals() == [COMMIT]

    play(scenario)


def test_blocked_event_loop_does_not_pause_the_holding_if_no_append_was_held_meanwhile(play):
    async def scenario(leader):
        await leader.handle(sending(NEXT))
        block_the_loop()
        await leader.arrivals()
        await leader.handle(sending(COMMIT))
        assert await leader.arrivals() == []

    play(scenario)


def test_late_append_pauses_the_holding_even_if_a_newer_commit_index_has_replaced_it(play):
    async def scenario(leader):
        await leader.handle(sending(COMMIT))
        block_the_loop()
        await leader.handle(sending(COMMIT))
        assert await leader.arrivals() == [COMMIT]
        await leader.handle(sending(COMMIT))
        assert await leader.arrivals() == [COMMIT]

    play(scenario)


def test_held_append_leaves_at_once_when_a_membership_change_is_committed(play):
    async def scenario(leader):
        await leader.handle(sending(COMMIT))
        await leader.handle(committing(entry=Entry(EntryType.EntryConfChange, 1, 1)))
        assert await leader.arrivals() == [COMMIT]

    play(scenario)


def test_append_is_held_for_a_follower_that_only_answers_and_forwards_no_request(play):
    async def scenario(leader):
        leader.follower.send([Message(MessageType.MsgHeartbeatResp, 1, 2, 1)])
        assert await leader.transport.wait()
        await leader.handle(sending(COMMIT))
        assert await leader.arrivals() == []

    play(scenario)


def test_node_with_a_trace_logger_holds_no_append(play):
    async def scenario(leader):
        await leader.handle(sending(COMMIT))
        assert await leader.arrivals() == [COMMIT]

    play(scenario, trace_logger=Tracer())
