"""The programs of the first use, and that of the service's guide, run as they are printed."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections import deque
from functools import cache
from pathlib import Path
from random import Random
from textwrap import indent
from types import CodeType
from typing import Any

import pytest
from code_blocks import blocks_in, blocks_of, code_of, patched
from waiting import blocking_until

import pyraft
import raftpb
from pyraft import Config, MemoryStorage, NullLogger, Progress, ProgressState, RawNode, ReadDropReason, Role
from pyraft.processes import Child, Supervisor, free_ports
from raftpb import ConfChange, ConfChangeType, ConfState, Entry, EntryType, Snapshot, SnapshotMetadata, decode_message

README = Path(__file__).parents[2] / "README.md"
READY = README.parent / "docs" / "ready.md"
FIRST_TABLES = READY.parent / "service" / "guide.md"
TUTORIAL = READY.with_name("own-loop.md")
DURABLE = README.parent / "examples" / "durable_node.py"
NAMES = {name: getattr(package, name) for package in (pyraft, raftpb) for name in package.__all__}


@cache
def loop_parts() -> tuple[CodeType, CodeType, CodeType]:
    """What comes before the functions, `while running()`, and the functions: all there is."""
    text = code_of(READY, "The Ready loop")
    start, *functions, loop = re.split(r"^(?=while running\(\)|def )", text, flags=re.MULTILINE)
    rest = "".join(functions)
    return compile(start, "start", "exec"), compile(loop, "loop", "exec"), compile(rest, "functions", "exec")


class Member:
    """A node in the loop, and what the loop calls."""

    def __init__(self, group: Group, id: int, *, founds: bool = True) -> None:
        self.group = group
        self.id = id
        self.log = MemoryStorage()
        self.inbox: deque[bytes] = deque()
        self.applied: list[bytes] = []
        self.applied_index = 0
        self.conf = ConfState()
        self.served: list[bytes] = []
        self.failed: list[object] = []
        self.syncs = 0
        self.left = 0
        self.scope: dict[str, Any] = {**NAMES, "log": self.log, "Config": self.config, "running": self.running}
        for name in ("feed", "sync", "send", "restore", "apply", "serve", "fail", "keep"):
            self.scope[name] = getattr(self, name)
        start, self.loop, functions = loop_parts()
        exec(functions, self.scope)
        if founds:
            exec(start, self.scope)
        else:
            self.scope["node"] = RawNode(self.config())

    @property
    def node(self) -> RawNode:
        node = self.scope["node"]
        assert isinstance(node, RawNode)
        return node

    def config(self, **_: object) -> Config:
        return Config(id=self.id, storage=self.log, random=Random(self.id), logger=NullLogger())

    def round(self) -> None:
        self.left = 1
        exec(self.loop, self.scope)

    def compact(self, spare: int) -> None:
        exec(code_of(READY, "compact.py"), self.scope)
        self.scope["snapshot_and_compact"](self.node, self.log, b" ".join(self.applied), spare)

    def running(self) -> bool:
        self.left -= 1
        return self.left >= 0

    def feed(self, node: RawNode) -> None:
        node.tick()
        while self.inbox:
            node.step(decode_message(self.inbox.popleft()))

    def sync(self) -> None:
        self.syncs += 1

    def send(self, to: int, data: bytes) -> bool:
        if to not in self.group.members or {self.id, to} & self.group.cut:
            return False
        self.group.members[to].inbox.append(data)
        return True

    def restore(self, snapshot: Snapshot) -> None:
        self.applied = snapshot.data.split()
        self.applied_index, self.conf = snapshot.metadata.index, snapshot.metadata.conf_state

    def apply(self, entry: Entry) -> None:
        self.applied += [entry.data] if entry.data else []
        self.applied_index = entry.index

    def keep(self, conf: ConfState) -> None:
        self.conf = conf

    def serve(self, read: pyraft.ReadState) -> None:
        self.served.append(read.context)

    def fail(self, *asked: tuple[object, ...]) -> None:
        self.failed += [one for some in asked for one in some]


class Group:
    """Three members, and a leader among them."""

    def __init__(self) -> None:
        self.members: dict[int, Member] = {}
        self.cut: set[int] = set()
        for id in (1, 2, 3):
            self.members[id] = Member(self, id)
        self.rounds(60)
        (self.leader,) = (one for one in self.members.values() if self.role(one) is Role.StateLeader)

    @staticmethod
    def role(member: Member) -> Role:
        return member.node.basic_status().soft_state.role

    def rounds(self, count: int) -> None:
        for _ in range(count):
            for member in self.members.values():
                member.round()

    def progress(self, follower: Member) -> Progress:
        """How far the leader believes a follower to be."""
        return self.leader.node.status().progress[follower.id]

    @property
    def applied(self) -> dict[int, list[bytes]]:
        return {id: member.applied for id, member in self.members.items()}


@pytest.mark.parametrize(("file", "title"), [(TUTORIAL, "loop.py"), (READY, "ready_loop.py")])
def test_example_loop_prints_the_output_in_its_final_comment(
    file: Path, title: str, capsys: pytest.CaptureFixture[str]
) -> None:
    text = code_of(file, title)
    exec(compile(text, file.name, "exec"), {})
    assert capsys.readouterr().out == text.rpartition("# ")[2]


def test_channel_within_one_process_outlives_the_absence_and_the_restart_of_a_peer():
    exec(code_of(READY, "ready_loop.py"), names := {})
    loop, members, logs = pyraft.ReadyLoop(), {}, {id: MemoryStorage() for id in (1, 2, 3)}

    def start(id):
        members[id] = loop.add(RawNode(Config(id=id, storage=logs[id])), logs[id], names["Words"](members))
        return members[id].node

    for id in logs:
        start(id).bootstrap([pyraft.Peer(peer) for peer in logs])
    loop.run()
    members[1].node.campaign()
    loop.run()
    loop.remove(members.pop(3))
    members[1].node.propose(b"missed")
    loop.run()
    start(3)
    loop.tick()
    loop.run()
    assert logs[3].entries(5, 6, 0)[0].data == b"missed"


def test_node_in_the_docstring_of_the_package_applies_its_proposal_once(capsys):
    (block,) = blocks_in(pyraft.__doc__)
    exec(block.code, {})
    assert capsys.readouterr().out == "hello\n"


def test_readme_shows_a_verbatim_excerpt_of_the_durable_loop():
    (excerpt,) = (block.code for block in blocks_of(README) if block.title.startswith("From durable"))
    assert indent(excerpt, "    ") in DURABLE.read_text()


@pytest.mark.long
def test_documented_test_of_a_storage_passes(tmp_path):
    if sys.platform != "linux" or not shutil.which("cc"):
        pytest.skip("check_crashes needs Linux and a C compiler")
    code = code_of("docs/own-io.md", "test_my_storage.py")
    (tmp_path / "test_my_storage.py").write_text(code.replace("states=500", "states=5"))
    program = "import test_my_storage as m; m.test_my_storage()"
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, timeout=300, check=True)


WITH_AIO = """\
-from pyraft import Config, Peer, ProposalDroppedError, RawNode
+from pyraft import Config, Peer, RawNode, aio
 ...
-    node = RawNode(Config(id=id, storage=storage))
+    config = Config(id=id, storage=storage)
     if storage.last_index() == 0:
-        node.bootstrap([Peer(member) for member in PEERS])
+        node = aio.start_node(config, [Peer(member) for member in PEERS])
+    else:
+        node = aio.restart_node(config)
 ...
-                with suppress(ProposalDroppedError):
-                    node.propose(b"hello from %d" % id)
+                with suppress(TimeoutError):
+                    async with asyncio.timeout(0.1):
+                        await node.propose(b"hello from %d" % id)
"""


@pytest.mark.long
@pytest.mark.parametrize("uses_aio", [False, True], ids=["RawNode", "aio"])
def test_durable_loop_keeps_its_entries_when_all_nodes_are_killed(tmp_path, uses_aio):
    program = patched(DURABLE.read_text(), WITH_AIO) if uses_aio else DURABLE.read_text()
    for id, port in enumerate(free_ports(3), 1):
        program = program.replace(f':710{id}"', f':{port}"')

    def run_until(count, *flags):
        logs = {id: tmp_path / f"{id}-{count}.log" for id in (1, 2, 3)}
        nodes = {id: Child([sys.executable, "-c", program, str(id), *flags], log=logs[id], cwd=tmp_path) for id in logs}

        def greetings():
            return [re.findall(r"\d+ b'hello from \d'", log.read_text())[:count] for log in logs.values()]

        with Supervisor(nodes) as supervisor:
            for id in nodes:
                supervisor.start(id)
            blocking_until(lambda: min(map(len, greetings())) == count, every=0.1)
            for id in nodes:
                supervisor.kill(id)
        first, second, third = greetings()
        assert first == second == third
        return first

    def refusal(*flags):
        command = [sys.executable, "-c", program, "1", *flags]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False).stderr

    assert "StorageMissingError" in refusal()
    assert run_until(1, "--first-start") == run_until(2)[:1]
    assert "StorageExistsError" in refusal("--first-start")


def test_documented_ready_loop_replicates_a_proposal_to_all_members_and_answers_a_read_index() -> None:
    group = Group()
    group.leader.node.propose(b"written")
    group.leader.node.read_index(b"read")
    group.rounds(5)
    assert group.applied == {id: [b"written"] for id in (1, 2, 3)}
    assert group.leader.served == [b"read"]
    assert all(member.conf == ConfState((1, 2, 3)) for member in group.members.values())
    assert all(member.syncs for member in group.members.values())
    assert {member.log.initial_state()[0].commit for member in group.members.values()} == {group.leader.applied_index}


def test_a_new_member_is_brought_up_to_date_by_a_snapshot() -> None:
    group = Group()
    leader = group.leader
    leader.node.propose(b"one")
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.rounds(5)
    leader.compact(spare=0)
    group.members[4] = Member(group, 4, founds=False)
    # The new member is unreachable at first, so the leader has to try again.
    group.cut = {4}
    group.rounds(30)
    assert group.members[4].applied == []
    group.cut = set()
    leader.node.propose(b"two")
    group.rounds(30)
    assert group.applied == {id: [b"one", b"two"] for id in (1, 2, 3, 4)}
    assert group.members[4].conf == ConfState((1, 2, 3), (4,))


@pytest.mark.parametrize("spare", [0, 2, 1000])
def test_nodes_restart_with_all_writes_after_a_compaction_that_keeps_trailing_entries(spare: int) -> None:
    group = Group()
    words = [b"%d" % number for number in range(5)]
    for word in words:
        group.leader.node.propose(word)
    group.rounds(5)
    for member in group.members.values():
        member.compact(spare)
        member.compact(spare)  # nothing was applied since
        assert member.log.first_index() == max(1, member.applied_index - spare + 1)
        member.applied = []
        member.restore(member.log.snapshot())
        member.scope["node"] = RawNode(member.config())
    group.rounds(60)
    group.leader.node.propose(b"later")
    group.rounds(5)
    assert group.applied == {id: [*words, b"later"] for id in (1, 2, 3)}


def test_snapshot_is_sent_again_after_a_failed_send() -> None:
    group = Group()
    leader = group.leader
    follower = next(member for member in group.members.values() if member is not leader)
    group.cut = {follower.id}
    leader.node.propose(b"one")
    group.rounds(3)
    assert group.progress(follower).state is ProgressState.StateProbe, "it was told that the follower is unreachable"
    leader.compact(spare=0)
    lost: list[raftpb.MessageType] = []
    send = leader.scope["send"]

    def lose_one_snapshot(to: int, data: bytes) -> bool:
        kind = decode_message(data).type
        if kind is raftpb.MessageType.MsgSnap and not lost:
            lost.append(kind)
            return False
        return bool(send(to, data))

    leader.scope["send"] = lose_one_snapshot
    group.cut = set()
    while not lost:
        group.rounds(1)
    assert group.progress(follower).next == group.progress(follower).match + 1, "it was told that the snapshot is lost"
    group.rounds(30)
    assert group.applied == {id: [b"one"] for id in (1, 2, 3)}


def test_loop_reports_a_refused_conf_change_and_an_aborted_read() -> None:
    """A leader refuses a conf change because another is pending, and later steps down with a ReadIndex request pending.
    The manual's Ready loop must report both failures to the application.
    """
    group = Group()
    leader = group.leader
    for id in (4, 5):
        leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, id))
    group.rounds(5)
    (refused,) = leader.failed
    assert isinstance(refused, pyraft.RefusedConfChange)
    group.cut = {leader.id}
    leader.node.read_index(b"read")
    group.rounds(60)
    assert leader.failed[1:] == [pyraft.AbortedRead(b"read", ReadDropReason.ROLE_CHANGED)]
    assert leader.served == []


def test_committed_conf_change_that_removes_all_voters_is_skipped(capsys: pytest.CaptureFixture[str]) -> None:
    log = MemoryStorage()
    log.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState((1,)), 1, 1)))
    # Removing the only voter is invalid. The log looks as if a leader had committed that without checking.
    change = raftpb.encode_conf_change(ConfChange(ConfChangeType.ConfChangeRemoveNode, 1))
    log.append([Entry(EntryType.EntryConfChange, 1, 2, change), Entry(EntryType.EntryNormal, 1, 3, b"next")])
    log.set_hard_state(raftpb.HardState(1, 0, 3))
    group = Group()
    member = Member(group, 1, founds=False)
    member.scope["node"] = RawNode(Config(id=1, storage=log, logger=NullLogger()))
    member.scope["log"] = log
    member.round()
    assert capsys.readouterr().out == "entry 2 is skipped: removed all voters\n"
    assert member.applied == [b"next"]


def test_service_example_keeps_its_count_across_a_restart(tmp_path: Path) -> None:
    nodes, clients = (f"127.0.0.1:{port}" for port in free_ports(2))
    environ = {**os.environ, "PYRAFT_LISTEN": nodes, "PYRAFT_CLIENT_LISTEN": clients, "PYRAFT_ADDRESSES": clients}
    program = [sys.executable, "-W", "error", "-c", code_of(FIRST_TABLES, "sell.py")]
    for number in (1, 2):
        with subprocess.Popen([sys.executable, "-m", "pyraft", "serve"], cwd=tmp_path, env=environ) as node:
            try:
                printed = subprocess.check_output(program, env=environ, text=True, timeout=60)
            finally:
                node.kill()
        assert printed == f"{number}\nno other process is in here\n"
