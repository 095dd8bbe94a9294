"""What the loop in docs/ready.md takes for given. The loop drives node 1; nodes 2 and 3 are here."""

from pyraft import Config, MemoryStorage, Peer, RawNode
from raftpb import EntryType, decode_change, decode_message

log, inbox, applied, conf_states, served = MemoryStorage(), [], [], [], []
logs = {id: MemoryStorage() for id in (2, 3)}
others = {id: RawNode(Config(id=id, storage=storage)) for id, storage in logs.items()}
for other in others.values():
    other.bootstrap([Peer(1), Peer(2), Peer(3)])
rounds = iter(range(100))


def running():
    return not served and next(rounds, None) is not None


def feed(node):
    node.tick()
    while inbox:
        node.step(inbox.pop(0))
    if applied:
        node.read_index(b"read")
    elif node.basic_status().soft_state.leader:
        node.propose(b"hello")


def send(to, data):
    other = others[to]
    other.step(decode_message(data))
    while other.has_ready():
        ready = other.ready()
        logs[to].append(ready.entries)
        inbox.extend(ready.messages)
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                other.apply_conf_change(decode_change(entry))
        other.advance()
    return True


def apply(entry):
    if entry.data:
        applied.append(entry.data)


def sync():
    """The log is in memory."""


def fail(reads, changes):
    assert not reads
    assert not changes


keep, serve = conf_states.append, served.append
