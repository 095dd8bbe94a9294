"""Runs on 0.1. Writes data directories with logs that real nodes have only by rare chance, through that release's
own disk, and says what its own state machine makes of each.

    first_logs.py FOLDER        makes FOLDER/CASE/NODE, and FOLDER/CASE/NODE.json with keys and members
"""

import asyncio
import json
import sys
from pathlib import Path
from random import Random

from examples.host import membership
from examples.host.disk import Disk, Write
from examples.host.requests import Batch
from examples.host.state import State

from examples.raftexample import kv
from pyraft import Config, MemoryStorage, NullLogger, RawNode
from raftpb import (
    ConfChange,
    ConfChangeType,
    Entry,
    EntryType,
    HardState,
    Snapshot,
    SnapshotMetadata,
    encode_conf_change,
    encode_conf_change_v2,
)


def url(id, first_port=20000):
    return f"http://127.0.0.1:{first_port + id}"


class Log:
    def __init__(self, size=3, first_port=20000, like=None):
        self.entries, self.term, self.snapshot = [], 1, None
        self.store = kv.KeyValueStore()
        self.state = State(self.store)
        self.core = RawNode(Config(id=1, storage=MemoryStorage(), logger=NullLogger()))
        for entry in like.entries if like else ():
            self.term = entry.term
            self.add(entry.type, entry.data)
        founders = {} if like else {id: url(id, first_port) for id in range(1, size + 1)}
        for id, context in membership.founding(founders).items():
            change = ConfChange(ConfChangeType.ConfChangeAddNode, id, context)
            self.add(EntryType.EntryConfChange, encode_conf_change(change))

    def add(self, type, data):
        entry = Entry(type, self.term, len(self.entries) + 1, data)
        self.entries.append(entry)
        if type is EntryType.EntryNormal:
            self.state.apply_requests(entry)
        else:
            self.state.apply_change(entry, self.core.apply_conf_change)
        return self

    def batch(self, nonce, low, requests):
        return self.add(EntryType.EntryNormal, Batch(1, nonce, low, requests).encode())

    def put(self, *keys, value=b"1"):
        for key in keys:
            number = len(self.entries)
            self.batch(0, number, [(number, kv.put(key.encode(), value))])
        return self

    def change(self, change, after=None):
        after = self.state.members.changed_at if after is None else after
        return self.add(EntryType.EntryConfChangeV2, encode_conf_change_v2(membership.entry_of(change, after)))

    def elect(self, term):
        self.term = term
        return self.add(EntryType.EntryNormal, b"")

    def take_snapshot(self):
        metadata = SnapshotMetadata(self.state.members.conf_state, len(self.entries), self.term)
        self.snapshot = Snapshot(self.state.encoder()(), metadata)
        return self

    async def save(self, case, *nodes, commit=None, group=1):
        for node in nodes:
            path = Path(sys.argv[1], case, str(node))
            disk = Disk.open(path, "raftexample", node)
            await disk.write(Write(group, self.entries, HardState(self.term, 0, commit or len(self.entries))))
            if self.snapshot is not None:
                await disk.write(Write(group, snapshot=self.snapshot, compact_to=self.snapshot.metadata.index - 2))
            await disk.close()
            members = self.state.members
            said = {
                "keys": {key.decode(): [len(value), value[:20].decode()] for key, value in self.pairs().items()},
                "voters": sorted(members.conf_state.voters),
                "addresses": {id: one.removeprefix("http://") for id, one in members.urls.items()},
                "promote": sorted(members.promote),
                "removed": sorted(members.removed),
            }
            path.with_suffix(".json").write_text(json.dumps(said))

    def pairs(self):
        return self.store._contents.values


def with_retries(seed):
    """Requests that come twice, or after their sender gave them up, of more sessions than are remembered."""
    rng, log, sent = Random(seed), Log().elect(2), []
    for step in range(1500):
        if sent and rng.random() < 0.4:
            log.batch(*rng.choice(sent))
        else:
            keys = [b"key-%d" % rng.randrange(400) for _ in range(2)]
            commands = [kv.delete(key) if rng.random() < 0.2 else kv.put(key, b"%d" % step) for key in keys]
            requests = list(enumerate(commands, 2 * step))
            sent.append((rng.randrange(rng.choice([3, 600])), max(0, 2 * step - rng.randrange(300)), requests))
            if rng.random() < 0.9:
                log.batch(*sent[-1])
        if step == 1000:
            log.take_snapshot()
    return log


def with_changes():
    log = Log().elect(2).put("a").change(membership.adding(4, url(4))).change(membership.promoting(4))
    log.change(membership.removing(1)).change(membership.adding(5, url(5), stay_learner=True)).take_snapshot()
    before = log.state.members.changed_at
    log.change(membership.moving(2, url(22))).change(membership.removing(3), after=before)
    return log.change(membership.adding(6, url(6))).put("b")


async def main():
    await with_retries(1).save("retries", 1, 2, 3)
    await with_changes().save("changes", 1, 2, 3, 4, 5, 6)
    await Log(1).elect(2).change(membership.removing(1)).put("a").save("last-voter", 1)
    await Log(1).elect(2).put(*map(str, range(50)), value=b"x" * (1 << 20)).put("small").save("full", 1)

    common = Log().elect(2).put("a")
    await Log(like=common).put("lost-1", "lost-2", "lost-3", "lost-4").save("tails", 1, commit=5)
    await Log(like=common).elect(3).put("acknowledged").save("tails", 2, commit=5)
    await Log(like=common).elect(3).put("acknowledged", "unknown").save("tails", 3, commit=5)

    await Log(like=common).save("behind", 1)
    await Log(like=common).put("acknowledged").save("behind", 2, 3)

    shrinking = Log(like=common).change(membership.removing(3)).change(membership.removing(2))
    await shrinking.save("shrinking", 1, 2, commit=6)

    await Log(first_port=21000).elect(2).put(*"abcdefgh").take_snapshot().save("stranger", 3)
    await Log(1).elect(2).save("other-group", 1, group=7)
    await Log(1).elect(2).batch(1, 1, [(1, b"add 5")]).save("other-commands", 1)
    other = Log(1).elect(2).put("a")
    other.store.snapshot = lambda: lambda: b"42"
    await other.take_snapshot().save("other-snapshot", 1)


asyncio.run(main())
