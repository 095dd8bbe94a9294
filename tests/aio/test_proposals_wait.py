"""When `propose`, `propose_conf_change` and `read_index` of `pyraft.aio` wait, and which events end the wait."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from aio_group import Group, config_of, group_of, keep, settle, take
from virtual_time import run

from pyraft import (
    ConfChangeError,
    DropReason,
    ForwardedProposalDroppedError,
    Peer,
    ProposalDroppedError,
    ReadState,
)
from pyraft.aio import Node, join_node, start_node
from pyraft.io.nodes import storage_of
from raftpb import EntryType, encode_conf_change
from raftpb.confchange import ConfChange
from raftpb.enums import ADD_NODE, MSG_APP, MSG_HEARTBEAT, MSG_PROP, REMOVE_NODE
from raftpb.message import Entry, Message

Request = Callable[[Node], Coroutine[Any, Any, None]]

REQUESTS: list[Request] = [
    lambda node: node.propose(b"a"),
    lambda node: node.propose_conf_change(ConfChange(ADD_NODE, 4)),
    lambda node: node.read_index(b"a"),
]
each_request = pytest.mark.parametrize("request_of", REQUESTS, ids=["propose", "propose_conf_change", "read_index"])


def applied(group: Group) -> list[list[bytes]]:
    return [server.applied for server in group.servers.values()]


@each_request
def test_proposals_and_read_index_wait_until_there_is_a_leader(request_of: Request) -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            waiting = asyncio.create_task(request_of(group[2]))
            await settle()
            assert not waiting.done()
            await group.elect(1)
            await waiting

    run(scenario())


@pytest.mark.parametrize("end", ["time-out", "cancelled"])
def test_cancelled_or_timed_out_waiting_proposal_is_never_applied(end: str) -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            if end == "time-out":
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(3):
                        await group[1].propose(b"given up")
            else:
                task = asyncio.create_task(group[1].propose(b"given up"))
                await settle()
                task.cancel()
            await group.elect(1)
            await group[1].propose(b"kept")
            await settle()
            assert applied(group) == [[b"kept"]] * 3

    run(scenario())


def test_proposals_enter_the_log_in_the_order_of_the_calls() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            words = [b"%d" % number for number in range(20)]
            tasks = [asyncio.create_task(group[3].propose(word)) for word in words]
            await settle()
            tasks[7].cancel()
            await group.elect(1)
            assert applied(group) == [words[:7] + words[8:]] * 3

    run(scenario())


def test_waiting_proposal_ignores_later_changes_to_the_callers_buffer() -> None:
    async def scenario() -> None:
        async with group_of(1) as group:
            data = bytearray(b"before")
            task = asyncio.create_task(group[1].propose(data))
            await settle()
            data[:] = b"after!"
            await group.elect(1)
            await task
            await settle()
            assert applied(group) == [[b"before"]]

    run(scenario())


def test_a_proposal_waits_until_a_transfer_has_ended() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            await group.elect(1)
            group.cut = {2}
            assert group[1].transfer_leader(2) is None
            task = asyncio.create_task(group[1].propose(b"during the transfer"))
            await settle()
            assert not task.done()
            group.cut = set()
            group[1].tick()  # a heartbeat finds out that node 2 can be reached
            group[1].tick(10)  # the transfer has taken too long
            await settle()
            await task
            assert applied(group) == [[b"during the transfer"]] * 3

    run(scenario())


def test_a_proposal_waits_while_it_would_exceed_max_uncommitted_entries_size() -> None:
    async def scenario() -> None:
        async with group_of(3, max_uncommitted_entries_size=100) as group:
            await group.elect(1)
            group.cut = {2, 3}
            await group[1].propose(b"a" * 60)
            large = asyncio.create_task(group[1].propose(b"b" * 60))
            small = asyncio.create_task(group[1].propose(b"c" * 40))
            await settle()
            assert not large.done()
            assert not small.done(), "it would keep the large one from its turn for ever"
            large.cancel()
            await settle()
            assert small.done()
            last = asyncio.create_task(group[1].propose(b"d" * 60))
            await settle()
            assert not last.done()
            group.cut = set()
            group[1].tick()
            await settle()
            assert last.done()
            assert [word[:1] for word in group.servers[3].applied] == [b"a", b"c", b"d"]

    run(scenario())


def test_a_proposal_that_is_too_large_is_refused_at_once() -> None:
    async def scenario() -> None:
        async with group_of(3, max_entry_size=10) as group:
            waiting = asyncio.create_task(group[1].propose(b"small"))
            await settle()
            with pytest.raises(ProposalDroppedError) as error:
                await group[1].propose(b"far too large")
            assert error.value.reason is DropReason.TOO_LARGE
            waiting.cancel()

    run(scenario())


def test_follower_without_forwarding_drops_proposals_once_the_leader_is_known() -> None:
    async def scenario() -> None:
        async with group_of(3, disable_proposal_forwarding=True) as group:
            waiting = asyncio.create_task(group[2].propose(b"a"))
            await settle()
            assert not waiting.done(), "this node itself may lead soon"
            await group.elect(1)
            for attempt in (waiting, group[2].propose(b"b")):
                with pytest.raises(ProposalDroppedError) as error:
                    await attempt
                assert error.value.reason is DropReason.FORWARDING_DISABLED

    run(scenario())


@pytest.mark.parametrize(
    ("request_of", "kind"),
    [
        pytest.param(lambda node: node.propose("text"), TypeError, id="text"),
        pytest.param(lambda node: node.propose(5), TypeError, id="a number"),
        pytest.param(lambda node: node.propose_conf_change(b"x"), TypeError, id="no change"),
        pytest.param(lambda node: node.propose_conf_change(ConfChange(ADD_NODE, -1)), ConfChangeError, id="a bad id"),
        pytest.param(lambda node: node.read_index(b""), ValueError, id="no context"),
    ],
)
def test_invalid_request_argument_raises_without_waiting_for_a_leader(
    request_of: Request, kind: type[Exception]
) -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            with pytest.raises(kind):
                await request_of(group[1])

    run(scenario())


def test_proposal_at_a_follower_is_applied_on_all_nodes() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            await group.elect(1)
            await group[2].propose(b"from 2")
            await settle()
            assert applied(group) == [[b"from 2"]] * 3

    run(scenario())


def test_step_drops_a_forwarded_proposal_instead_of_blocking_when_there_is_no_leader() -> None:
    """A node that knows no leader receives a forwarded proposal, and then a heartbeat. `step` must drop the proposal at
    once, so that its caller can go on to deliver the heartbeat. etcd raft instead blocks until there is a leader, so it
    needs another goroutine to deliver later messages.
    """

    async def scenario() -> None:
        async with group_of(3) as group:
            with pytest.raises(ForwardedProposalDroppedError):
                await group[1].step(Message(MSG_PROP, 1, 2, entries=[Entry(data=b"late")]))
            await group[1].step(Message(MSG_HEARTBEAT, 1, 3, 2))
            assert group[1].status().soft_state.leader == 3

    run(scenario())


def committing(to: int, after: tuple[int, int], *changes: ConfChange) -> Message:
    """Leader 2 of term 2 appends and commits these changes after the entry `after` = (term, index)."""
    entries = [
        Entry(EntryType.EntryConfChange, 2, index, encode_conf_change(one))
        for index, one in enumerate(changes, after[1] + 1)
    ]
    return Message(MSG_APP, to, 2, 2, *after, entries, entries[-1].index)


def test_a_removed_node_takes_no_proposals_until_it_is_added_again(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        node = start_node(config_of(1, logger=logging.getLogger("test")), [Peer(1), Peer(2), Peer(3)])
        await take(node)
        node.advance()
        await node.step(committing(1, (1, 3), ConfChange(REMOVE_NODE, 1), ConfChange(ADD_NODE, 1)))
        keep(storage_of(node), await node.ready())
        await node.propose(b"a member's")
        node.apply_conf_change(ConfChange(REMOVE_NODE, 1))
        assert "removed from its group" in caplog.text
        assert node.status().soft_state.leader == 2
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(5):
                await node.propose(b"a stranger's")
        waiting = asyncio.create_task(node.propose(b"again a member's"))
        await settle()
        assert not waiting.done()
        cancelled = asyncio.create_task(node.propose(b"nobody's"))
        await settle()
        cancelled.cancel()
        node.apply_conf_change(ConfChange(ADD_NODE, 1))  # before the task learns that it is cancelled
        await waiting
        node.advance()
        sent = [entry.data for message in (await node.ready()).messages for entry in message.entries]
        assert sent == [b"a member's", b"again a member's"]

    run(scenario())


def test_a_joining_node_may_propose_before_its_configuration_lists_it() -> None:
    async def scenario() -> None:
        node = join_node(config_of(4))
        await node.step(committing(4, (0, 0), ConfChange(ADD_NODE, 1)))
        await take(node)
        await node.propose(b"early")

    run(scenario())


def test_leader_reports_a_refused_removal_of_the_last_voter_in_its_ready() -> None:
    async def scenario() -> None:
        async with group_of(1) as group:
            await group.elect(1)
            await group[1].propose_conf_change(ConfChange(REMOVE_NODE, 1))
            await settle()
            (refused,) = group.servers[1].refused
            assert refused.index == 3
            assert group.servers[1].conf_state.voters == (1,)

    run(scenario())


def test_read_index_yields_the_commit_index_on_leader_and_follower() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            await group.elect(1)
            await group[1].propose(b"a")
            await settle()
            for id in (1, 2):
                await group[id].read_index(b"from %d" % id)
                await settle()
                assert group.servers[id].read_states == [ReadState(5, b"from %d" % id)]

    run(scenario())


def test_read_index_waits_while_max_pending_reads_is_reached() -> None:
    async def scenario() -> None:
        async with group_of(3, max_pending_reads=1) as group:
            await group.elect(1)
            group.cut = {2, 3}
            await group[1].read_index(b"first")
            second = asyncio.create_task(group[1].read_index(b"second"))
            await settle()
            assert not second.done()
            group.cut = set()
            group[1].tick()
            await settle()
            assert second.done()
            assert [state.context for state in group.servers[1].read_states] == [b"first", b"second"]

    run(scenario())


def test_proposing_in_a_tight_loop_does_not_starve_other_tasks() -> None:
    async def scenario() -> None:
        async with group_of(1) as group:
            await group.elect(1)
            seen = []
            for number in range(100):
                await group[1].propose(b"%d" % number)
                seen.append(len(group.servers[1].applied))
            assert seen[-1] > 90

    run(scenario())
