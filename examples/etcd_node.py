"""The Ready loop from etcd/raft's documentation, with the equivalent Go code next to each line.

python -m examples.etcd_node
"""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress

from pyraft import ConfChangeError, Config, MemoryStorage, NullLogger, Peer, Ready, StepError
from pyraft.aio import NodeStoppedError, start_node
from raftpb import Entry, EntryType, Message, Snapshot, decode_change, decode_message, encode_message

TICK_SECONDS = 0.01
WORDS = ("one", "two", "three")


class Server:
    """A node with its log, its clock, and the words that it has applied."""

    # fmt: off
    def __init__(self, id: int, cluster: dict[int, "Server"], tasks: asyncio.TaskGroup) -> None:
        self.cluster = cluster
        self.tasks = tasks
        self.applied: asyncio.Queue[str] = asyncio.Queue()
        self.log = MemoryStorage()                               # log := raft.NewMemoryStorage()
        config = Config(                                         # c := &raft.Config{
            id=id,                                               #   ID: id,
            election_tick=10,                                    #   ElectionTick: 10,
            heartbeat_tick=1,                                    #   HeartbeatTick: 1,
            storage=self.log,                                    #   Storage: log,
            max_size_per_msg=4096,                               #   MaxSizePerMsg: 4096,
            max_inflight_msgs=256,                               #   MaxInflightMsgs: 256,
            logger=NullLogger(),                                 # }
        )
        peers = [Peer(1), Peer(2), Peer(3)]                      # peers := []raft.Peer{{ID: 1}, {ID: 2}, {ID: 3}}
        self.node = start_node(config, peers)                    # n := raft.StartNode(c, peers)
        tasks.create_task(until_stopped(self.run()))             # go run()
        tasks.create_task(until_stopped(self.tick()))

    async def run(self) -> None:
        """Do what each Ready asks for."""
        while True:                                              # for { select {
            ready = await self.node.ready()                      # case rd := <-n.Ready():
            self.save(ready)                                     #   save(rd.Snapshot, rd.Entries, rd.HardState)
            self.send(ready.messages)                            #   send(rd.Messages)
            if ready.snapshot is not None:                       #   if !raft.IsEmptySnap(rd.Snapshot) {
                self.install(ready.snapshot)                     #     install(rd.Snapshot) }
            for entry in ready.committed_entries:                #   for _, e := range rd.CommittedEntries {
                if entry.type is EntryType.EntryNormal:          #     if e.Type == raftpb.EntryNormal {
                    self.apply(entry)                            #       apply(e)
                else:                                            #     } else {
                    self.change_members(entry)                   #       changeMembers(e) } }
            self.node.advance()                                  #   n.Advance()

    async def tick(self) -> None:
        """Tick the node at a fixed interval."""
        while True:
            await asyncio.sleep(TICK_SECONDS)                    # case <-ticker.C:
            self.node.tick()                                     #   n.Tick()

    async def receive(self, data: bytes) -> None:
        """Pass a message from the network to the node. A message that the node refuses is dropped."""
        with suppress(StepError):
            await self.node.step(decode_message(data))           # n.Step(ctx, m)

    def change_members(self, entry: Entry) -> None:
        """Apply a membership change. Ignore an invalid one, which a leader of an older version may have committed."""
        with suppress(ConfChangeError):
            change = decode_change(entry)                        # cc.Unmarshal(e.Data)
            self.node.apply_conf_change(change)                  # n.ApplyConfChange(cc)
    # fmt: on

    def save(self, ready: Ready) -> None:
        """Persist the snapshot, the entries and the hard state. On a disk, that must be one transaction."""
        if ready.snapshot is not None:
            self.log.apply_snapshot(ready.snapshot)
        self.log.append(ready.entries)
        if ready.hard_state is not None:
            self.log.set_hard_state(ready.hard_state)

    def send(self, messages: list[Message]) -> None:
        """Encode each message and deliver it to its node within this process."""
        for message in messages:
            receive = self.cluster[message.to].receive(encode_message(message))
            self.tasks.create_task(until_stopped(receive))

    def install(self, snapshot: Snapshot) -> None:
        """Restore the state from a snapshot. This example never creates one, so this is never called."""
        raise AssertionError(f"nobody can have made {snapshot}")

    def apply(self, entry: Entry) -> None:
        """Apply a committed entry by adding its word to the `applied` queue."""
        if entry.data:  # a new leader begins with an empty entry
            self.applied.put_nowait(entry.data.decode(errors="replace"))


async def until_stopped(work: Awaitable[None]) -> None:
    """Do `work` until its node is stopped."""
    with suppress(NodeStoppedError):  # case <-done: return
        await work


async def main() -> None:
    """Run three nodes until each of them has applied three words."""
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        cluster: dict[int, Server] = {}
        for id in (1, 2, 3):
            cluster[id] = Server(id, cluster, tasks)
        for word in WORDS:
            await cluster[1].node.propose(word.encode())  # n.Propose(ctx, data)
        for id, server in cluster.items():
            print(f"node {id} applied:", *[await server.applied.get() for _ in WORDS])
        for server in cluster.values():
            await server.node.stop()  # n.Stop()


if __name__ == "__main__":
    asyncio.run(main())
