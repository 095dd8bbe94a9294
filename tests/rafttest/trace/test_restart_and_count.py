"""`restart` and `deliver-msgs count=N`. The traces `restart_*.txt` show what a restarted node keeps."""

import pytest
from environments import leader_of, led, run, say

from raftpb import HardState, Message, MessageType
from rafttest import InteractionEnv
from rafttest.trace.command import CommandError
from rafttest.trace.interaction.cluster import InteractionCluster

TWO_APPENDS = ("propose 1 a", "propose 1 b", "process-ready 1")


def test_deliver_msgs_with_count_takes_the_oldest_messages_per_node_and_keeps_the_rest() -> None:
    env = run(*TWO_APPENDS, env=led())
    later = env.messages[2:]
    assert say(env, "deliver-msgs 2 drop=(3) count=1") == [
        '1->2 MsgApp Term:1 Log:1/3 Commit:3 Entries:[1/4 EntryNormal "a"]',
        'dropped: 1->3 MsgApp Term:1 Log:1/3 Commit:3 Entries:[1/4 EntryNormal "a"]',
    ]
    assert env.messages == later
    assert len(say(env, "deliver-msgs 2 3 count=9")) == 2
    assert say(env, "deliver-msgs 2 count=1") == ["no messages"]


def test_waiting_messages_are_one_list_in_their_order_which_a_test_may_change() -> None:
    env = run(*TWO_APPENDS, "deliver-msgs 1", "tick-heartbeat 1", "process-ready 1", "deliver-msgs 1", env=led())
    assert [message.to for message in env.messages] == [2, 3] * 3
    env.messages.reverse()
    del env.messages[3]
    assert [line.split()[1] for line in say(env, "deliver-msgs 2")] == ["MsgHeartbeat", "MsgApp"]
    assert [message.to for message in env.messages] == [3] * 3


def test_count_option_of_deliver_msgs_counts_only_messages_of_the_given_type() -> None:
    env = run("tick-heartbeat 1", *TWO_APPENDS, env=led())
    (line,) = say(env, "deliver-msgs 2 type=MsgApp count=1")
    assert '"a"' in line


@pytest.mark.parametrize("count", [1, 2])
def test_deliver_msgs_with_drop_and_count_neither_drops_nor_counts_storage_responses(count: int) -> None:
    env = run("propose 1 a", "process-ready 1", "deliver-msgs 2 3", env=led(3, "async-storage-writes=true"))
    run("process-ready 2", "process-append-thread 2", *TWO_APPENDS, "tick-heartbeat 1", "process-ready 1", env=env)
    response, *sent = (message for message in env.messages if message.to == 2)
    assert response.type is MessageType.MsgStorageAppendResp
    env.handle(f"deliver-msgs drop=(2) count={count}")
    assert [message for message in env.messages if message.to == 2] == [response, *sent[count:]]


def test_subclass_of_interaction_cluster_sees_only_as_many_messages_as_deliver_msgs_count_allows() -> None:
    seen: list[Message] = []

    class Watching(InteractionCluster):
        def take(self, id: int, type: MessageType | None = None, count=None, *, drop: bool = False) -> list[Message]:
            taken = super().take(id, type, count, drop=drop)
            seen.extend(taken)
            return taken

    env = InteractionEnv()
    env.cluster = Watching(env.output)
    run("add-nodes 3 voters=(1,2,3) index=2", "campaign 1", "campaign 2", "process-ready 1 2", env=env)
    env.handle("deliver-msgs 3 count=1")
    assert [message.from_ for message in seen] == [1]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("deliver-msgs 2 count=0", "count is '0'; expected a number of messages, at least 1"),
        ("deliver-msgs 2 count=x", "count is 'x'; expected a number"),
        ("deliver-msgs 2 count=-1", "count is '-1'; expected a number"),
        ("deliver-msgs 2 count=", "count is ''; expected a number"),
        ("deliver-msgs 2 count=(1,2)", "count takes one value"),
        ("deliver-msgs 4 count=1", "there is no node 4"),
        ("restart", "usage: restart ID"),
        ("restart 4", "there is no node 4"),
        ("restart 1 2", "restart does not take '2'"),
    ],
)
def test_invalid_restart_or_count_argument_raises_command_error_and_leaves_the_cluster_unchanged(
    command: str, error: str
) -> None:
    env = run(*TWO_APPENDS, env=led())
    with pytest.raises(CommandError, match=error):
        env.handle(command)
    assert (len(env.messages), leader_of(env, 1)) == (4, 1)


@pytest.mark.parametrize(("restarted", "other"), [(2, 3), (3, 2)])
def test_restart_command_drops_pending_storage_responses_of_the_restarted_node_only(restarted: int, other: int) -> None:
    env = run("propose 1 a", "process-ready 1", "deliver-msgs 2 3", env=led(3, "async-storage-writes=true"))
    run("process-ready 2 3", "process-append-thread 2 3", env=env)
    before = list(env.messages)
    responses = {message.to: message for message in before if message.type is MessageType.MsgStorageAppendResp}
    assert responses.keys() == {restarted, other}
    env.handle(f"restart {restarted}")
    assert env.messages == [message for message in before if message is not responses[restarted]]


def test_a_restart_after_compacting_unapplied_entries_is_refused() -> None:
    env = run(*TWO_APPENDS, "compact 1 5", env=led())
    with pytest.raises(CommandError, match="node 1 cannot restart: entry 4 was compacted but not applied"):
        env.handle("restart 1")


def test_a_node_that_compacted_beyond_its_stored_commit_index_restarts_with_its_term_and_vote() -> None:
    env = run("propose 1 a", "stabilize 1", "stabilize 2", env=led(2, "async-storage-writes=true"))
    run("deliver-msgs 1", "process-ready 1", "process-apply-thread 1", "compact 1 4", "restart 1", env=env)
    assert env.nodes[0].raw.basic_status().hard_state == HardState(term=1, vote=1, commit=4)
