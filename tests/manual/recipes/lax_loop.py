"""The laxest loop that the manual allows. Each docstring names the section whose permissions the method uses.

Each generator is a thread. At every `yield`, its node may get ticks, messages and proposals, or crash.
"""

from collections import deque, namedtuple
from functools import cache, partial
from zlib import crc32

from code_blocks import code_of
from lax_disk import Log

from pyraft import Config, MisuseError, NullLogger, Peer, RawNode, Ready
from raftpb import (
    LOCAL_APPEND_THREAD,
    LOCAL_APPLY_THREAD,
    ConfChange,
    ConfState,
    EntryType,
    HardState,
    MessageType,
    Snapshot,
    SnapshotMetadata,
    decode_change,
    encode_entry,
)

FOUNDERS = (1, 2, 3)
APPROVED = b"approved"
"""The context of the membership changes that the application accepts."""

State = namedtuple("State", "applied conf_state digest")
EMPTY = State(0, None, 0)


@cache
def compiled(page, title):
    return compile(code_of(page, title), title, "exec")


def printed(page, title, function, **names):
    """Return a function as the manual prints it, with `names` as its globals."""
    exec(compiled(page, title), names)
    return names[function]


def ids_of(conf_state):
    return {*conf_state.voters, *conf_state.learners, *conf_state.voters_outgoing}


class Member:
    """A node, its log, and its state machine. `states` has all states since the last start, and is never synced."""

    log_class = Log

    def __init__(self, group, id):
        self.group, self.id, self.random = group, id, group.random
        self.log, self.states = self.log_class(group.happens), [EMPTY]
        if id in FOUNDERS and self.supplied_index is not None:
            self.supply_snapshot(self.log.disk, self.supplied_index)
        self.start()

    applied = property(lambda self: self.states[-1].applied)
    conf_state = property(lambda self: self.states[-1].conf_state)
    supplied_index = property(lambda self: 1 if self.group.supplies_snapshot else None)

    @property
    def data(self):
        """reference/core.md, "Large snapshots": write and sync a file, and return its name."""
        self.log.disk.files[name := b"%d" % self.applied] = self.states[-1].digest
        return name

    def supply_snapshot(self, disk, index):
        """ready.md, "Recover from a lost disk"."""
        disk.snapshot = Snapshot(b"%d" % index, SnapshotMetadata(ConfState(FOUNDERS), index, term=0))
        disk.hard_state, disk.files[disk.snapshot.data] = HardState(0, 0, index), 0

    def start(self):
        """ready.md, "Restart a node"."""
        self.log.open()
        stored = self.random.choice([self.states[-1], self.random.choice(self.states)])
        self.states = [stored if self.group.has_databases else EMPTY]
        config = partial(Config, election_tick=5, random=self.random, logger=NullLogger(), **self.group.options)
        restart = printed("docs/ready.md", "restart.py", "restart", RawNode=RawNode, Config=config)
        self.node = restart(self.id, self.log.memory, self)
        if self.id in FOUNDERS and self.supplied_index is None and self.log.last_index() == 0:
            self.node.bootstrap([Peer(id, APPROVED) for id in FOUNDERS])
        self.appends, self.applies = deque(), deque()
        self.is_snapshot_wanted = self.random.random() < 0.3  # It may come even before the first Ready.
        if self.group.is_async:
            self.threads = [self.router(), self.append_thread(), self.apply_thread(), self.snapshot_thread()]
        elif self.id % 2:
            self.threads = [self.ready_loop(makes_snapshots=True)]
        else:
            self.threads = [self.ready_loop(makes_snapshots=False), self.snapshot_thread()]

    # -- one loop for all steps

    def ready_loop(self, *, makes_snapshots):
        """ready.md, "Handle a Ready": sending and applying wait only for step 1."""
        while True:
            while not self.node.has_ready():
                yield
            ready = self.node.ready()
            early = {MessageType.MsgApp} if self.may_send_appends_early(ready) else set()
            self.send([m for m in ready.messages if m.type in early])
            yield from self.persist([ready])
            yield from self.apply(ready.snapshot, ready.committed_entries)
            self.send([m for m in ready.messages if m.type not in early])
            self.node.advance()
            if makes_snapshots and self.is_snapshot_due():
                self.is_snapshot_wanted = False
                self.snapshot_and_compact()

    def may_send_appends_early(self, ready):
        """reference/core.md, "Send a leader's appends early"."""
        old = self.log.hard_state
        new = ready.hard_state or old
        if (new.term, new.vote) != (old.term, old.vote) or ready.snapshot is not None:
            return False
        newly_committed = range(max(old.commit + 1, self.log.first_index()), min(new.commit, self.log.last_index()) + 1)
        return all(self.log.entries(index, index + 1, 0)[0].type is EntryType.EntryNormal for index in newly_committed)

    # -- asynchronous writes

    def router(self):
        """reference/core.md, "Asynchronous storage writes"."""
        while True:
            yield
            ready = self.node.ready() if self.node.has_ready() else Ready()
            for m in ready.messages:
                if m.to == LOCAL_APPEND_THREAD:
                    self.appends.append((ready, m.responses))
                elif m.to == LOCAL_APPLY_THREAD:
                    self.applies.append(m)
                else:
                    self.send([m])

    def append_thread(self):
        """reference/core.md, "Many groups": the waiting writes share one sync, even two snapshots."""
        while True:
            while self.group.has_slow_disks and self.count_waiting_snapshots() == 1 and self.group.happens(0.998):
                yield
            waiting = list(self.appends)
            yield from self.persist([ready for ready, _ in waiting])
            for ready, responses in waiting:
                yield from self.apply(ready.snapshot, [])
                self.send(responses)
                self.appends.popleft()

    def count_waiting_snapshots(self):
        return sum(ready.snapshot is not None for ready, _ in self.appends)

    def apply_thread(self):
        while True:
            yield
            while self.applies:
                yield from self.apply(None, self.applies[0].entries)
                self.send(self.applies.popleft().responses)

    # -- the steps

    def persist(self, readys):
        """own-io.md, rules 1 and 2 for a storage."""
        for ready in readys:
            self.log.save(ready)
        yield
        if any(ready.must_sync for ready in readys):
            self.log.sync()
            self.delete_files()

    def send(self, messages):
        """ready.md, "Snapshots"."""
        for m in messages:
            if m.type is MessageType.MsgSnap and m.to not in ids_of(m.snapshot.metadata.conf_state):
                self.is_snapshot_wanted = True
            if m.to == self.id:
                self.node.step_storage(m)
            else:
                self.group.send(m)

    def apply(self, snapshot, entries):
        """ready.md, "3. Apply"."""
        if snapshot is not None:
            self.restore(snapshot)
        for entry in entries:
            applied, conf_state, digest = self.states[-1]
            if entry.index > applied:
                if entry.type is not EntryType.EntryNormal:
                    change = decode_change(entry)
                    conf_state = self.node.apply_conf_change(change if self.accepts(change) else ConfChange(node_id=0))
                self.enter(State(entry.index, conf_state, crc32(encode_entry(entry), digest)))
            if self.random.random() < 0.3:
                yield

    def accepts(self, change):
        """reference/core.md, "A change that you want to reject"."""
        return change.context == APPROVED or not change.as_v2().changes

    def restore(self, snapshot):
        assert snapshot.data in self.log.disk.files, "the data of a snapshot is lost"
        self.enter(State(snapshot.metadata.index, snapshot.metadata.conf_state, self.log.disk.files[snapshot.data]))

    def enter(self, state):
        self.states.append(state)
        self.group.compare(state)
        self.delete_files()

    def delete_files(self):
        disk, oldest = self.log.disk, self.oldest_needed_file()
        disk.files = {name: data for name, data in disk.files.items() if int(name) >= oldest}

    def oldest_needed_file(self):
        """reference/core.md, "Large snapshots": a newer snapshot is synced, and the state has reached it."""
        synced = self.log.disk.snapshot.metadata.index
        return synced if self.applied >= synced else 0

    # -- own snapshots

    def is_snapshot_due(self):
        uncovered = self.applied - self.log.snapshot().metadata.index
        return uncovered > (0 if self.is_snapshot_wanted else self.group.snapshot_every)

    def snapshot_and_compact(self):
        """ready.md, "Snapshots"."""
        function = printed("docs/ready.md", "compact.py", "snapshot_and_compact", sync=self.log.sync)
        function(self.node, self.log, self.data, spare=self.random.randrange(3))

    def snapshot_thread(self):
        """`DrivenNode.make_snapshot`: the snapshot is in memory at once, and on the disk at any time."""
        while True:
            yield
            if not self.is_snapshot_due():
                continue
            try:
                snapshot = self.log.memory.create_snapshot(*self.node.applied_state(), self.data)
            except MisuseError:  # Another thread is in the middle of a batch.
                continue
            self.log.memory.compact(snapshot.metadata.index)
            self.is_snapshot_wanted = False
            yield from self.wait_until_storable(snapshot)
            is_slow = self.random.random() < 0.6
            while is_slow and self.log.snapshot() is snapshot and not self.is_snapshot_due():
                yield
            if self.is_newest(snapshot):
                self.log.write_snapshot(snapshot)
                self.log.sync()
                self.log.compact(snapshot.metadata.index)

    def wait_until_storable(self, snapshot):
        """own-io.md, rule 7 for a storage."""
        while self.log.hard_state.commit < snapshot.metadata.index:
            yield
        self.log.sync()

    def is_newest(self, snapshot):
        """own-io.md, rule 7 for a storage."""
        return self.log.snapshot() is snapshot
