"""The trace commands that send requests to nodes, print their state, deliver messages and process Readys."""

import pytest
from environments import last_index, leader_of, led, run, say

from pyraft.core.errors import StorageError
from raftpb import LOCAL_APPEND_THREAD, ConfChange, ConfState, Entry, HardState, Message, MessageType, Snapshot
from raftpb.enums import ENTRY_CONF_CHANGE, UPDATE_NODE
from rafttest import InteractionEnv

# -- requests


def test_a_proposal_reaches_every_log() -> None:
    env = run('propose 1 a"b', "stabilize", env=led())
    for node in (1, 2, 3):
        assert say(env, f"raft-log {node}") == ['1/3 EntryNormal ""', '1/4 EntryNormal "a\\"b"']


@pytest.mark.parametrize(
    ("command", "entry"),
    [
        pytest.param("propose-conf-change 1\nv4", "EntryConfChangeV2 v4", id="one step"),
        pytest.param("propose-conf-change 1 ignored\nv4", "EntryConfChangeV2 v4", id="words do not count"),
        pytest.param("propose-conf-change 1 v1=true\nr2", "EntryConfChange r2", id="the older form"),
        pytest.param(
            "propose-conf-change 1 v1=false transition=auto\nv4 l5", "EntryConfChangeV2 v4 l5", id="two steps"
        ),
        pytest.param("propose-conf-change 1 transition=implicit\nv4", "EntryConfChangeV2 v4", id="implicit"),
    ],
)
def test_propose_conf_change_appends_the_given_change_to_the_log(command: str, entry: str) -> None:
    env = run(command, "stabilize", env=led())
    assert say(env, "raft-log 1")[1] == f"1/4 {entry}"


@pytest.mark.parametrize(
    ("transition", "voters_outgoing", "auto_leave"),
    [
        pytest.param("auto", (), False, id="auto takes one step directly"),
        pytest.param("implicit", (1,), True, id="implicit enters a joint configuration, to be left by itself"),
        pytest.param("explicit", (1,), False, id="explicit enters one, to be left on request"),
    ],
)
def test_transition_option_decides_joint_configuration_and_auto_leave(
    transition: str, voters_outgoing: tuple[int, ...], auto_leave: bool
) -> None:
    env = run(f"propose-conf-change 1 transition={transition}\nv2", "stabilize", env=led(1))
    config = env.nodes[0].raw.status().config
    assert (config.voters, config.voters_outgoing, config.auto_leave) == ((1, 2), voters_outgoing, auto_leave)


def test_empty_conf_change_exits_the_joint_configuration() -> None:
    env = run("propose-conf-change 1 transition=explicit\nl2", "stabilize", env=led(1))
    assert env.nodes[0].raw.status().config.is_joint()
    run("propose-conf-change 1", "stabilize", env=env)
    assert not env.nodes[0].raw.status().config.is_joint()
    assert env.nodes[0].storage.applied.metadata.conf_state.learners == (2,)


@pytest.mark.parametrize(
    ("command", "output"),
    [
        pytest.param(
            "propose-conf-change 1 v1=true\nv4 v5",
            "v1 conf change can only have one operation and no transition",
            id="two steps in the older form",
        ),
        pytest.param(
            "propose-conf-change 1 v1=true transition=explicit\nv4",
            "v1 conf change can only have one operation and no transition",
            id="a transition in the older form",
        ),
        pytest.param("propose-conf-change 1 x=y\nv4", "unknown command x", id="an option there is not"),
        pytest.param("propose-conf-change 1 transition=x\nv4", "unknown transition x", id="a transition there is not"),
        pytest.param(
            "propose-conf-change 1 v1=x\nv4", 'strconv.ParseBool: parsing "x": invalid syntax', id="no truth value"
        ),
        pytest.param("propose-conf-change 1\nq4", "unknown input: q4", id="a step there is not"),
        pytest.param("propose-conf-change 1 v1=x\nq4", 'strconv.ParseBool: parsing "x": invalid syntax', id="both"),
    ],
)
def test_invalid_conf_change_prints_an_error_and_proposes_nothing(command: str, output: str) -> None:
    env = led()
    assert say(env, command) == [output]
    assert not env.nodes[0].raw.has_ready()


def test_read_index_command_yields_a_read_state_in_the_next_ready() -> None:
    env = led(1)
    assert say(env, "read-index 1 ab") == ["ok"]
    assert say(env, "process-ready 1") == ["Ready MustSync=false:", "ReadStates [{3 [97 98]}]"]


def test_read_index_without_a_leader_prints_ok() -> None:
    assert say(run("add-nodes 1 voters=(1,2) index=2"), "read-index 1 ab") == ["ok"]


def test_transfer_leadership_makes_the_target_the_leader_on_all_nodes() -> None:
    env = run("transfer-leadership from=1 to=3", "stabilize", env=led())
    assert [leader_of(env, node) for node in (1, 2, 3)] == [3, 3, 3]


def test_forget_leader_clears_the_leader_of_the_given_follower_only() -> None:
    env = led()
    assert say(env, "forget-leader 2") == ["ok"]
    assert [leader_of(env, node) for node in (1, 2, 3)] == [1, 0, 1]


def test_forget_leader_is_ignored_with_lease_based_reads() -> None:
    env = led(3, "checkquorum=true read-only=lease-based")
    assert say(env, "forget-leader 2") == ["ok"]
    assert leader_of(env, 2) == 1


def test_report_unreachable_moves_the_followers_progress_to_state_probe() -> None:
    env = led()
    assert say(env, "report-unreachable 1 3") == ["ok"]
    assert say(env, "status 1") == [
        "1: StateReplicate match=3 next=4",
        "2: StateReplicate match=3 next=4",
        "3: StateProbe match=3 next=4",
    ]


@pytest.mark.parametrize("command", ["report-unreachable", "report-unreachable 1", "report-unreachable 1 2 3"])
def test_report_unreachable_requires_exactly_two_nodes(command: str) -> None:
    assert say(led(), command) == ["must specify exactly two node indexes: node on which to report, and reported node"]


# -- showing


def test_raft_state_prints_role_term_and_leader_of_every_node() -> None:
    env = run("add-nodes 3 voters=(1,2) learners=(3) index=2", "campaign 2", "stabilize")
    assert say(env, "raft-state") == [
        "1: StateFollower (Voter) Term:1 Lead:2",
        "2: StateLeader (Voter) Term:1 Lead:2",
        "3: StateFollower (Non-Voter) Term:1 Lead:2",
    ]


def test_raft_state_prints_an_outgoing_voter_of_a_joint_configuration_as_voter() -> None:
    env = run("propose-conf-change 1 transition=explicit\nv2 r1", "stabilize 1", env=led(1))
    assert say(env, "raft-state") == ["1: StateLeader (Voter) Term:1 Lead:1"]


def test_status_command_prints_no_progress_for_a_follower() -> None:
    assert say(led(), "status 2") == ["ok"]


def test_raft_log_prints_first_and_last_index_of_an_empty_log() -> None:
    assert run("add-nodes 1").handle("raft-log 1") == "log is empty: first index=1, last index=0"


def test_raft_log_prints_only_stored_entries() -> None:
    env = run("propose 1 foo", env=led(1))
    assert say(env, "raft-log 1") == ['1/3 EntryNormal ""']


def test_compact_prints_the_remaining_entries() -> None:
    env = run("propose 1 foo", "stabilize", env=led(1))
    assert say(env, "compact 1 3") == ['1/4 EntryNormal "foo"']
    assert say(env, "compact 1 3") == ["requested index is unavailable due to compaction"]
    assert say(env, "compact 1 4") == ["log is empty: first index=5, last index=4"]


@pytest.mark.parametrize(
    ("text", "why"),
    [("x", "invalid syntax"), ("-1", "invalid syntax"), ("18446744073709551616", "value out of range")],
)
def test_compact_with_an_invalid_index_prints_a_parse_error(text: str, why: str) -> None:
    assert say(led(1), f"compact 1 {text}") == [f'strconv.ParseUint: parsing "{text}": {why}']


# -- messages


def campaigning() -> InteractionEnv:
    """Node 1 of three has asked the others for their votes."""
    return run("add-nodes 3 voters=(1,2,3) index=2", "campaign 1", "process-ready 1")


def test_deliver_msgs_delivers_to_nodes_in_argument_order() -> None:
    env = campaigning()
    assert say(env, "deliver-msgs 3 2") == ["1->3 MsgVote Term:1 Log:1/2", "1->2 MsgVote Term:1 Log:1/2"]
    assert env.messages == []
    assert env.nodes[2].raw.basic_status().hard_state == HardState(1, 1, 2)


def test_deliver_msgs_drops_messages_to_the_nodes_in_its_drop_option() -> None:
    env = campaigning()
    assert say(env, "deliver-msgs drop=(2) 3") == [
        "dropped: 1->2 MsgVote Term:1 Log:1/2",
        "1->3 MsgVote Term:1 Log:1/2",
    ]
    assert env.nodes[1].raw.basic_status().hard_state.term == 0
    assert env.nodes[2].raw.basic_status().hard_state.term == 1


def test_deliver_msgs_delivers_and_drops_only_the_given_type() -> None:
    env = run("propose 1 foo", "tick-heartbeat 1", "process-ready 1", env=led())
    assert say(env, "deliver-msgs type=MsgHeartbeat 2 drop=3") == [
        "1->2 MsgHeartbeat Term:1 Log:0/0 Commit:3",
        "dropped: 1->3 MsgHeartbeat Term:1 Log:0/0 Commit:3",
    ]
    assert [message.type for message in env.messages] == [MessageType.MsgApp] * 2


@pytest.mark.parametrize("command", ["deliver-msgs", "deliver-msgs 1", "deliver-msgs drop=(1,7)"])
def test_deliver_msgs_prints_no_messages_when_none_match(command: str) -> None:
    assert campaigning().handle(command) == "no messages\n"


def test_deliver_msgs_can_drop_messages_to_a_node_that_has_not_been_added_yet() -> None:
    env = run("add-nodes 1 voters=(1,9) index=2", "campaign 1", "process-ready 1")
    assert say(env, "deliver-msgs drop=9") == ["dropped: 1->9 MsgVote Term:1 Log:1/2"]


def test_deliver_msgs_never_drops_messages_from_a_node_itself_or_its_append_thread() -> None:
    env = run(
        "add-nodes 1 voters=(1) index=2 async-storage-writes=true",
        "campaign 1",
        "process-ready 1",
        "process-append-thread 1",
    )
    assert [message.from_ for message in env.messages] == [1]
    assert say(env, "deliver-msgs drop=1") == ["no messages"]
    run("deliver-msgs 1", "process-ready 1", "process-append-thread 1", env=env)
    assert [message.from_ for message in env.messages] == [1, LOCAL_APPEND_THREAD]
    assert say(env, "deliver-msgs drop=1") == ["no messages"]


def test_step_error_is_printed_below_the_refused_message() -> None:
    env = led()
    env.messages.append(Message(MessageType.MsgAppResp, to=1, from_=9, term=1, index=3))
    env.messages.append(Message(MessageType.MsgHup, to=1, from_=2))
    env.messages.append(Message(MessageType.MsgProp, to=2, from_=3, entries=[Entry()]))
    assert say(env, "deliver-msgs 1") == [
        "9->1 MsgAppResp Term:1 Log:0/3",
        "raft: cannot step as peer not found",
        "2->1 MsgHup Term:0 Log:0/0",
        "raft: cannot step raft local message",
    ]
    run("forget-leader 2", env=env)
    assert say(env, "deliver-msgs 2")[1] == "raft proposal dropped"


def test_send_snapshot_sends_the_applied_state() -> None:
    env = run("propose 1 foo", "stabilize", "compact 1 4", "add-nodes 1", env=led(1))
    output = env.handle("send-snapshot 1 2")
    assert output == (
        "1->2 MsgSnap Term:1 Log:0/0\n"
        "  Snapshot: Index:4 Term:1 ConfState:Voters:[1] VotersOutgoing:[] Learners:[] LearnersNext:[] AutoLeave:false"
    )
    (message,) = env.messages
    assert message.snapshot is not None
    assert message.snapshot.data == b"foo"


# -- Readys and storage threads


def test_application_state_accumulates_applied_entries_and_conf_changes() -> None:
    env = run("propose 1 foo", "propose 1 bar", "propose-conf-change 1\nl2", "stabilize", env=led(1))
    applied = env.nodes[0].storage.applied
    assert applied.data == b"foobar"
    assert (applied.metadata.index, applied.metadata.term) == (6, 1)
    assert applied.metadata.conf_state.learners == (2,)


def test_conf_change_context_is_applied_as_application_data() -> None:
    env = led(1)
    env.nodes[0].raw.propose_conf_change(ConfChange(UPDATE_NODE, 1, b"context"))
    run("stabilize", env=env)
    assert env.nodes[0].storage.applied.data == b"context"


def test_trace_nodes_storage_returns_an_empty_snapshot_if_it_installed_one_but_applied_no_entry() -> None:
    env = run("add-nodes 1", "propose-conf-change 1\nl2", "stabilize", env=led(1))
    node = env.nodes[1]
    assert node.storage.last_index() == 4
    # As in etcd raft's test environment, this is the application's state after the last entry that it applied.
    assert node.storage.snapshot() == Snapshot()
    assert node.storage.initial_state() == (HardState(1, 0, 4), ConfState((1,), (2,)))


@pytest.mark.parametrize(
    ("command", "said"),
    [
        pytest.param("process-ready 1", "<empty Ready>", id="Ready"),
        pytest.param("process-append-thread 1", "no append work to perform", id="append thread"),
        pytest.param("process-apply-thread 1", "no apply work to perform", id="apply thread"),
    ],
)
def test_process_commands_report_no_work_on_idle_nodes(command: str, said: str) -> None:
    env = led()
    assert env.handle(command) == said
    heading = {"ready": "handling Ready", "append": "processing append thread", "apply": "processing apply thread"}
    part = heading[command.split(" ", maxsplit=1)[0].split("-")[1]]
    assert env.handle(f"{command} 3") == f"> 1 {part}\n  {said}\n> 3 {part}\n  {said}\n"
    assert env.handle(command.split(" ", maxsplit=1)[0]) == "ok"


def test_append_and_apply_thread_commands_each_process_one_queued_message() -> None:
    env = run("propose 1 foo", "process-ready 1", "propose 1 bar", env=led(1, "async-storage-writes=true"))
    run("process-ready 1", env=env)
    assert len(env.nodes[0].append_work) == 2
    assert say(env, "process-append-thread 1") == [
        "Processing:",
        '1->AppendThread MsgStorageAppend Term:0 Log:0/0 Entries:[1/4 EntryNormal "foo"]',
        "Responses:",
        "1->1 MsgAppResp Term:1 Log:0/4",
        "AppendThread->1 MsgStorageAppendResp Term:1 Log:1/4",
    ]
    assert last_index(env, 1) == 4
    assert len(env.nodes[0].append_work) == 1
    run("deliver-msgs 1", "process-ready 1", env=env)
    assert say(env, "process-apply-thread 1") == [
        "Processing:",
        '1->ApplyThread MsgStorageApply Term:0 Log:0/0 Entries:[1/4 EntryNormal "foo"]',
        "Responses:",
        'ApplyThread->1 MsgStorageApplyResp Term:0 Log:0/0 Entries:[1/4 EntryNormal "foo"]',
    ]
    assert env.nodes[0].storage.applied.data == b"foo"


def test_stabilize_runs_until_no_work_or_message_is_left() -> None:
    env = run("propose 1 foo", env=led(3, "async-storage-writes=true"))
    env.handle("stabilize")
    assert all(node.storage.applied.data == b"foo" for node in env.nodes)
    assert not any(node.raw.has_ready() or node.append_work or node.apply_work for node in env.nodes)
    assert env.messages == []
    assert env.handle("stabilize") == "ok"


def test_stabilize_alternates_ready_handling_and_message_delivery() -> None:
    env = run("propose 1 foo", env=led(2))
    headings = [line for line in say(env, "stabilize") if line.startswith(">")]
    assert headings == [
        "> 1 handling Ready",
        "> 2 receiving messages",
        "> 2 handling Ready",
        "> 1 receiving messages",
        "> 1 handling Ready",
        "> 2 receiving messages",
        "> 2 handling Ready",
        "> 1 receiving messages",
    ]


def test_stabilize_delivers_no_messages_to_nodes_missing_from_its_arguments() -> None:
    env = run("propose 1 foo", "stabilize 1 2", env=led())
    assert [last_index(env, node) for node in (1, 2, 3)] == [4, 4, 3]
    assert {message.to for message in env.messages} == {3}


def test_log_level_option_of_stabilize_holds_for_that_command_only() -> None:
    env = run("propose 1 foo", env=led())
    assert env.handle("stabilize log-level=none") == "ok"
    assert env.handle("raft-log 3").count("\n") == 2


def test_apply_thread_prints_an_error_and_no_response_for_a_malformed_conf_change() -> None:
    env = led(1, "async-storage-writes=true")
    work = Message(MessageType.MsgStorageApply, entries=[Entry(ENTRY_CONF_CHANGE, 1, 4, b"\xff")])
    env.nodes[0].apply_work.append(work)
    output = env.handle("process-apply-thread 1")
    assert output.startswith("Processing:\n")
    assert "malformed" in output.splitlines()[-1]
    assert "Responses:" not in output
    env.nodes[0].apply_work.append(work)
    assert "Responses:" not in env.handle("stabilize")  # where such an error ends nothing


def test_storage_error_during_apply_is_raised_from_stabilize() -> None:
    env = led(1, "async-storage-writes=true")
    run("propose-conf-change 1\nl2", "process-ready 1", "process-append-thread 1", "deliver-msgs 1", env=env)
    run("process-ready 1", "compact 1 4", env=env)
    env.nodes[0].storage.applied = Snapshot()  # which the new member will need
    with pytest.raises(StorageError):
        env.handle("stabilize")


def test_append_thread_refuses_a_message_with_both_a_snapshot_and_entries() -> None:
    env = led(1, "async-storage-writes=true")
    env.nodes[0].append_work.append(
        Message(MessageType.MsgStorageAppend, entries=[Entry(term=1, index=4)], snapshot=env.nodes[0].storage.applied)
    )
    output = env.handle("process-append-thread 1")
    assert output.endswith("can't apply snapshot and entries at the same time")
