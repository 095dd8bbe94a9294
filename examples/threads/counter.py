"""A node without asyncio. One thread owns it, and all others send it work through a queue.

    python -m examples.threads.counter [--first-start]

Four client threads take numbers from a counter. A separate thread writes the log, so that a slow disk does not delay
ticks. The node has one write in progress at a time, and all proposals that arrive meanwhile share the next sync. Its
next messages wait too, so a write must take much less time than the election timeout.

This cluster has one node. With more, define `channel` to send messages, and let your network threads pass incoming
messages to the Raft thread through the same inbox.
"""

import queue
import sys
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from pyraft import Config, Duties, LogWrite, Peer, ProposalDroppedError, RawNode, ReadyLoop, SoftState
from pyraft.io import SqliteStorage
from raftpb import Entry

TICK_SECONDS = 0.1


class Counter(Duties):
    def __init__(self, storage: SqliteStorage) -> None:
        self.storage = storage
        self.node = RawNode(Config(id=1, storage=storage))
        if storage.last_index() == 0:
            self.node.bootstrap([Peer(1)])
        self.count = 0
        self.pending: dict[bytes, Future[int]] = {}  # a future for each waiting client, by request id
        self.inbox: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()  # calls for the Raft thread
        self.disk = ThreadPoolExecutor(max_workers=1)  # keeps the writes in order
        self.has_leader = threading.Event()
        self.stopping = threading.Event()

    def next_number(self) -> int:
        """Increment the counter. Any client thread may call this method."""
        request_id = uuid.uuid4().bytes
        result: Future[int] = Future()
        self.inbox.put(partial(self.propose, request_id, result))
        try:
            return result.result(timeout=30)
        finally:
            self.inbox.put(lambda: self.pending.pop(request_id, None))

    # All other methods run in the Raft thread.

    def run(self) -> None:
        loop = ReadyLoop()
        loop.add(self.node, None, self)  # None: persist() writes to the storage
        next_tick = time.monotonic()
        with self.disk:
            while not self.stopping.is_set():
                if time.monotonic() >= next_tick:
                    loop.tick()
                    next_tick = time.monotonic() + TICK_SECONDS
                loop.run()
                self.handle_inbox(deadline=next_tick)

    def handle_inbox(self, deadline: float) -> None:
        try:
            call = self.inbox.get(timeout=max(0, deadline - time.monotonic()))
        except queue.Empty:
            return
        call()
        for _ in range(self.inbox.qsize()):  # all that waits goes into one write
            call = self.inbox.get()
            call()

    def propose(self, request_id: bytes, result: Future[int]) -> None:
        try:
            self.node.propose(request_id)
        except ProposalDroppedError as error:
            result.set_exception(error)
        else:
            self.pending[request_id] = result

    def persist(self, write: LogWrite) -> None:
        saved = self.disk.submit(self.storage.save, write)
        finish = partial(self.finish_write, write, saved)
        saved.add_done_callback(lambda _: self.inbox.put(finish))

    def finish_write(self, write: LogWrite, saved: Future[None]) -> None:
        saved.result()  # a failed write raises here, and ends the Raft thread
        write.finish()

    def apply(self, entries: list[Entry]) -> None:
        for entry in entries:
            if entry.data:
                self.count += 1
                result = self.pending.pop(entry.data, None)
                if result is not None:
                    result.set_result(self.count)

    def change_role(self, soft_state: SoftState) -> None:
        if soft_state.leader:
            self.has_leader.set()


def run_clients(counter: Counter) -> None:
    counter.has_leader.wait(timeout=30)
    with ThreadPoolExecutor(max_workers=4) as clients:
        calls = [clients.submit(counter.next_number) for _ in range(8)]
    print(sorted(call.result() for call in calls))


def main() -> None:
    with SqliteStorage("threaded.db", create="--first-start" in sys.argv) as storage:
        counter = Counter(storage)
        raft_thread = threading.Thread(target=counter.run)
        raft_thread.start()
        try:
            run_clients(counter)
        finally:
            counter.stopping.set()
            raft_thread.join()


if __name__ == "__main__":
    main()
