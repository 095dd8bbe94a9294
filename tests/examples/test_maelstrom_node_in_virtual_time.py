"""`examples/maelstrom_node.py`: three nodes in one thread, on a network that loses messages in silence."""

import io
import json
import math
from functools import partial
from random import Random

import pytest

from examples import maelstrom_node
from examples.maelstrom_node import MALFORMED, NOT_SUPPORTED, TIMEOUT, UNAVAILABLE, Node
from pyraft import ReadOnlyOption
from pyraft.io import SqliteStorage
from raftpb import MessageType, encode_message

WRITTEN = {"type": "write_ok"}


class Storage(SqliteStorage):
    """Each sync makes its node busy, and ten entries call for a snapshot."""

    sync_seconds, snapshot_entries, busy_seconds = 0, 10, 0

    def save(self, write):
        self.busy_seconds += self.sync_seconds * write.must_sync
        super().save(write)

    def needs_snapshot(self, node):
        return super().needs_snapshot(node, every=self.snapshot_entries)


class Group:
    """Each node takes all its input and works, as in `serve`. What it sends arrives when its syncs are over."""

    def __init__(self, monkeypatch, **options):
        self.now, self.options, self.sent, self.loses, self.copies = 0.0, options, [], lambda message: False, 1
        monkeypatch.setattr(maelstrom_node, "monotonic", lambda: self.now + self.working.busy_seconds)
        self.storages = {id: Storage(":memory:") for id in (1, 2, 3)}
        self.nodes, self.inputs, self.free_at, self.due_at = {}, {}, {}, {}
        for id in self.storages:
            self.start(id)
        self.run(3)
        self.term = self.leader.raft.status().hard_state.term

    def start(self, id):
        self.working = self.storages[id]
        self.nodes[id] = Node(id, 3, self.working, self.send, random=Random(id), **self.options)
        self.inputs[id], self.free_at[id], self.due_at[id] = [], self.now, self.now

    def send(self, to, messages):
        self.sent += messages
        arriving = [message for message in messages if not self.loses(message)] * self.copies
        arrival = self.now + self.working.busy_seconds + 0.001
        self.inputs[to].append((arrival, lambda: self.nodes[to].driven.receive(arriving)))

    def next_turn(self, id):
        return max(self.free_at[id], min([self.due_at[id], *(arrival for arrival, _ in self.inputs[id])]))

    def run(self, seconds):
        end = self.now + seconds
        while self.next_turn(id := min(self.nodes, key=self.next_turn)) <= end:
            self.now, self.working = self.next_turn(id), self.storages[id]
            arrived = [deliver for arrival, deliver in self.inputs[id] if arrival <= self.now]
            self.inputs[id] = [one for one in self.inputs[id] if one[0] > self.now]
            for deliver in arrived:
                deliver()
            wait = self.nodes[id].work()
            self.free_at[id], self.working.busy_seconds = self.now + self.working.busy_seconds, 0
            self.due_at[id] = self.free_at[id] + wait + 1e-9
        self.now = end

    def begin(self, node, after=0, **request):
        answers = []
        self.inputs[node.raft.config.id].append((self.now + after, partial(node.submit, request, answers.append)))
        return answers

    def call(self, node, seconds=0.05, **request):
        answers = self.begin(node, **request)
        self.run(seconds)
        (answer,) = answers
        return answer

    def fill(self, keys):
        for key in keys:
            assert self.call(self.leader, type="write", key=key, value=key) == WRITTEN

    def cut_off(self, node):
        self.loses = lambda message: node.raft.config.id in (message.to, message.from_)

    def snapshots_sent(self):
        return sum(message.type is MessageType.MsgSnap for message in self.sent)

    @property
    def leader(self):
        return self.nodes[
            self.nodes[1].raft.status().soft_state.leader or self.nodes[2].raft.status().soft_state.leader
        ]

    @property
    def follower(self):
        return self.nodes[2 if self.leader is self.nodes[3] else 3]


@pytest.fixture
def group(monkeypatch):
    """A group whose network repeats nothing, so that followers may take writes."""
    return Group(monkeypatch, disable_proposal_forwarding=False)


def test_reads_writes_and_compare_and_set_answer_as_maelstrom_expects(group):
    call = partial(group.call, group.follower)
    assert call(type="read", key=1)["code"] == call(type="cas", key=1, to=2, **{"from": 1})["code"] == 20
    assert call(type="write", key=1, value={"a": 1, "b": [None]}) == WRITTEN
    assert call(type="read", key="1")["code"] == 20
    assert call(type="cas", key=1, to=2, **{"from": {"a": True, "b": [None]}})["code"] == 22
    assert call(type="cas", key=1, to="\ud800é", **{"from": {"b": [None], "a": 1}}) == {"type": "cas_ok"}
    assert group.call(group.leader, type="read", key=1) == {"type": "read_ok", "value": "\ud800é"}


def leave_behind(group, node):
    group.cut_off(node)
    group.run(3)
    group.fill(range(25))


def test_a_lost_snapshot_is_sent_again(group):
    follower = group.follower
    leave_behind(group, follower)
    group.loses = lambda message: message.type is MessageType.MsgSnap and group.snapshots_sent() == 1
    group.run(3)
    assert group.snapshots_sent() == 2
    assert follower.values == group.leader.values
    assert len(follower.values) == 25


def test_a_slow_snapshot_is_not_repeated_at_each_heartbeat(group):
    leave_behind(group, group.follower)
    group.loses = lambda message: message.type is MessageType.MsgSnap
    group.run(1.9)
    assert 1 <= group.snapshots_sent() <= 2


@pytest.mark.parametrize("fault", ["dead", "deaf", "dead after a snapshot was sent"])
def test_the_leader_frees_the_log_of_a_follower_that_does_not_answer(group, fault):
    follower = group.follower
    if fault == "dead after a snapshot was sent":
        leave_behind(group, follower)
        group.loses = lambda message: message.type is MessageType.MsgSnap
        group.run(0.5)
        assert group.snapshots_sent()
    group.cut_off(follower)
    if fault == "deaf":
        group.loses = lambda message: message.to == follower.raft.config.id
    group.fill(range(100))
    assert group.leader.storage.last_index() - group.leader.storage.first_index() < 10


def test_a_live_follower_is_never_reported_even_at_the_tick_that_clears_recent_active(group):
    group.sent.clear()
    for _ in range(10):
        group.leader.ticks += 1  # Shift the reports against the leader's quorum checks.
        for _ in range(20):
            group.run(0.1)
            assert {one.state.name for one in group.leader.raft.status().progress.values()} == {"StateReplicate"}
    assert {message.type for message in group.sent} == {MessageType.MsgHeartbeat, MessageType.MsgHeartbeatResp}


def test_syncs_that_take_most_of_an_election_timeout_cause_no_election(group):
    leader = group.leader
    for storage in group.storages.values():
        storage.sync_seconds = 0.8
    answers = [group.begin(leader, after=key * 0.7, type="write", key=key, value=key) for key in range(30)]
    group.run(30)
    assert answers == [[WRITTEN]] * 30
    assert {node.raft.status().hard_state.term for node in group.nodes.values()} == {group.term}


@pytest.mark.parametrize("request_", [{"type": "write", "key": 1, "value": 2}, {"type": "read", "key": 1}])
def test_a_lost_request_times_out_once_with_the_indefinite_error(group, request_):
    follower = group.follower
    group.loses = lambda message: message.type in (MessageType.MsgProp, MessageType.MsgReadIndex)
    answers = group.begin(follower, **request_)
    group.run(2.9)
    assert not answers
    group.run(10)
    assert [answer["code"] for answer in answers] == [TIMEOUT] == [0]
    assert not follower.waiting


def test_a_node_without_a_leader_refuses_requests_with_the_definite_error(group):
    group.cut_off(follower := group.follower)
    group.run(3)
    assert group.call(follower, type="write", key=1, value=2)["code"] == UNAVAILABLE == 11
    assert group.call(follower, type="read", key=1)["code"] == UNAVAILABLE


def test_by_default_only_the_leader_takes_writes_so_a_network_that_repeats_logs_each_write_once(monkeypatch):
    group = Group(monkeypatch)
    group.copies, before = 2, group.leader.storage.last_index()
    assert group.call(group.follower, type="write", key=1, value=2)["code"] == UNAVAILABLE
    group.fill([1])
    assert group.leader.storage.last_index() == before + 1
    assert group.call(group.follower, type="read", key=1)["value"] == 1


def test_a_restarted_node_has_the_state_of_its_snapshot_and_of_the_later_entries(group):
    group.fill(range(25))
    id = group.follower.raft.config.id
    group.start(id)
    group.run(0.5)
    assert group.nodes[id].values == group.leader.values
    assert not group.snapshots_sent()


@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_burst_of_2000_writes_with_syncs_of_20_ms_causes_no_election(group, role):
    for storage in group.storages.values():
        storage.sync_seconds, storage.snapshot_entries = 0.02, 10_000
    node = getattr(group, role)
    answers = [group.begin(node, after=key / 10_000, type="write", key=key, value=key) for key in range(2000)]
    group.run(3)
    assert answers == [[WRITTEN]] * 2000
    assert {node.raft.status().hard_state.term for node in group.nodes.values()} == {group.term}


def test_a_paused_leader_that_was_asked_to_use_leases_reads_no_old_value(monkeypatch):
    group = Group(monkeypatch, read_only_option=ReadOnlyOption.ReadOnlyLeaseBased, disable_proposal_forwarding=False)
    paused, other = group.leader, group.follower
    assert group.call(paused, type="write", key=1, value="old") == WRITTEN
    group.cut_off(paused)
    group.free_at[paused.raft.config.id] = group.now + 5
    group.run(4.9)
    assert group.call(other, type="write", key=1, value="new") == WRITTEN
    assert group.call(paused, seconds=4, type="read", key=1).get("code") == TIMEOUT
    assert group.call(other, type="read", key=1)["value"] == "new"


def exceeds_a_datagram(message):
    return len(encode_message(message)) > 9216  # The default limit of macOS.


@pytest.fixture
def udp_group(monkeypatch):
    """A group with the options for UDP, and without snapshots."""
    monkeypatch.setattr(Storage, "snapshot_entries", 10_000)
    group = Group(monkeypatch, disable_proposal_forwarding=False, **maelstrom_node.UDP_OPTIONS)
    group.loses = exceeds_a_datagram
    return group


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_on_udp_a_write_is_refused_unless_it_fits_a_datagram(udp_group, role):
    values = ["x" * 8100, "x" * 8100, "x" * 9200, "ж" * 2000, "short"]
    answers = [udp_group.begin(getattr(udp_group, role), type="write", key=1, value=value) for value in values]
    udp_group.run(4)
    assert [answer.get("code") for (answer,) in answers] == [None, None, MALFORMED, MALFORMED, None]


@pytest.mark.slow
def test_on_udp_a_returning_follower_gets_no_more_at_once_than_a_socket_holds(udp_group):
    group, leader, follower = udp_group, udp_group.leader, udp_group.follower
    group.cut_off(follower)
    group.run(3)
    for key, value in enumerate([1] * 300 + ["x" * 1000] * 300):
        group.begin(leader, type="write", key=key, value=value)
    group.run(0.5)
    group.loses = exceeds_a_datagram
    for _ in range(250):
        group.sent.clear()
        group.run(0.002)  # One round trip.
        assert sum(len(encode_message(message)) for message in group.sent) < 100_000
    assert len(follower.values) == 600


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        ({}, NOT_SUPPORTED),
        ({"type": "txn"}, NOT_SUPPORTED),
        ({"type": ["write"]}, NOT_SUPPORTED),
        ({"type": "read"}, MALFORMED),
        ({"type": "cas", "key": 1, "to": 2}, MALFORMED),
        ({"type": "write", "key": 1, "value": math.nan}, MALFORMED),
        ({"type": "write", "key": 1, "value": {"deep": nested(5000)}}, MALFORMED),
        ({"type": "write", "key": nested(49), "value": 1}, MALFORMED),
        ({"type": "write", "key": 1, "value": "x" * 2000}, MALFORMED),
    ],
)
def test_a_bad_request_is_answered_and_never_enters_the_log(monkeypatch, request_, code):
    group = Group(monkeypatch, max_entry_size=1000)
    before = group.leader.storage.last_index()
    assert group.call(group.leader, **request_)["code"] == code
    assert group.leader.storage.last_index() == before
    assert group.call(group.leader, type="write", key=1, value=nested(48)) == WRITTEN


BAD_LINES = [
    b"",
    b"\xff",
    b"null",
    b"[" * 100_000,
    b'{"body": []}',
    b'{"src": "c1", "body": {"type": "read", "key": 1}}',
    b'{"src": [], "body": {"type": "read", "key": 1, "msg_id": 1}}',
    b'{"src": "c1", "body": {"type": "read", "key": 1, "msg_id": [1]}}',
    b'{"src": "n2", "body": {"type": "raft", "messages": "ff"}}',
    b'{"src": "n2", "body": {"type": "raft", "messages": ["ff"]}}',
    b'{"src": "n2", "body": {"type": "raft", "messages": ["zz"]}}',
    b'{"src": "n2", "body": {"type": "raft", "messages": [1]}}',
]


def test_a_line_that_cannot_be_answered_gets_a_message_and_stops_no_node(group, capsys):
    for line in BAD_LINES:
        maelstrom_node.handle(group.leader, "n1", line)
        assert capsys.readouterr().err.startswith("ignored a line"), line[:100]
    group.fill([1])


def test_a_node_waits_for_a_valid_init_message(capsys):
    def init(name, names):
        body = {"type": "init", "msg_id": 7, "node_id": name, "node_ids": names}
        return json.dumps({"src": "c0", "dest": name, "body": body}).encode()

    bad = [*BAD_LINES, init("n3", ["n1"]), init("n1", ["n1", 2]), init("n1", ["n1", "n1"])]
    name, names, reply = maelstrom_node.wait_for_init(io.BytesIO(b"\n".join([*bad, init("n2", ["n1", "n2"])])))
    reply({"type": "init_ok"})
    printed = capsys.readouterr()
    assert (name, names, printed.err.count("ignored a line")) == ("n2", ["n1", "n2"], len(bad))
    assert json.loads(printed.out) == {"src": "n2", "dest": "c0", "body": {"type": "init_ok", "in_reply_to": 7}}
    with pytest.raises(SystemExit, match="before Maelstrom's init message"):
        maelstrom_node.wait_for_init(io.BytesIO())
