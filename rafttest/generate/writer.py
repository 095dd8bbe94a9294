"""Accumulates the commands of a random script, and estimates the state of the cluster that will run them.

The writer never runs a cluster. Its estimate of the leader, the voters and the log length is often right, so clusters
make progress, and sometimes wrong, which produces unusual states. The moves in `rafttest.generate.moves` drive the
writer.

Invariants: no command names a node before it is created, except as a member or to drop its messages. `last` and
`applied` count only proposals sent while the leader is considered certain.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from raftpb.enums import MessageType

_TYPES: Final = [str(kind) for kind in MessageType]

# Suffixes for proposal data, which exercise Go's string quoting. None ends in a backslash, which would continue the
# line.
_ENDINGS: Final = ("x", "xxxxxxxx", "x" * 40, "x" * 200, '"', "\\n", "(", "é", "日本", "\u200b", "\x7f", "😀", "'`")


class ScriptWriter:
    """A script under construction, with the helpers that moves use for nodes, work, messages and proposals."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.written: list[str] = []  # One item per command, with its input and an empty output.
        self.payloads = 0  # Number of proposals so far, used to make their data unique.
        self.size = 0  # Number of nodes created. Their ids are 1..size.
        self.asynchronous: set[int] = set()  # The nodes with asynchronous storage writes.
        self.founders = range(0)  # The initial members, which had a log from the start.
        self.validating = True  # Whether nodes reject membership changes that they could not apply.
        self.voters: list[int] = []
        self.learners: list[int] = []
        self.joint = False
        self.leader = 1
        self.sure = False  # Whether `leader` is likely to be the actual leader.
        self.last = 0  # Estimated lower bound of the leader's last index.
        self.applied = 0  # Estimated applied index of the leader.

    def text(self) -> str:
        return "\n".join(self.written)

    def say(self, command: str, lines: str = "") -> None:
        """Write one command with its input."""
        self.written.append(f"{command}\n{lines}\n----\n" if lines else f"{command}\n----\n")

    # Random choices.

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def some(self, nodes: Sequence[int]) -> list[int]:
        """Return a random non-empty subset of `nodes`, in random order."""
        return self.rng.sample(nodes, self.rng.randint(1, len(nodes)))

    def nodes(self, *without: int) -> list[int]:
        return [node for node in range(1, self.size + 1) if node not in without]

    def node(self) -> int:
        """Return the id of a random node."""
        return self.rng.randint(1, self.size)

    def present_voters(self, *without: int) -> list[int]:
        """Return the voters that have been created, except those in `without`. A member may not exist yet."""
        return [voter for voter in self.voters if voter <= self.size and voter not in without]

    def electable(self, node: int) -> bool:
        """Return True if `node` could win an election: it is a voter, and a majority of the voters exist."""
        return node in self.voters and 2 * len(self.present_voters()) > len(self.voters)

    def voter(self) -> int:
        """Return a random existing voter, or any node if there is none. Favor initial members, which know that they
        vote.
        """
        present = self.present_voters()
        if self.chance(0.5):
            present = [voter for voter in present if voter in self.founders] or present
        return self.rng.choice(present or self.nodes())

    # Creating nodes.

    def create(self) -> None:
        """Create the first nodes: one cluster, perhaps with spare nodes."""
        rng = self.rng
        voters, learners = rng.choice((1, 2, 3, 3, 3, 4, 5, 5)), rng.choice((0, 0, 0, 1, 2))
        if self.chance(0.3):  # Use very few voters, so that commits hinge on the leader's own disk.
            voters, learners = rng.choice((1, 1, 2)), rng.choice((0, 1, 1, 2))
        total = voters + learners
        self.voters, self.learners = list(range(1, voters + 1)), list(range(voters + 1, total + 1))
        self.applied = self.last = rng.randint(2, 12)
        self.validating = not self.chance(0.1)
        members = f" voters={in_parentheses(self.voters)}"
        if learners:
            members += f" learners={in_parentheses(self.learners)}"
        options = self.options()
        # Create two sets of nodes with different options. A minority may start from an older backup.
        if total > 1 and self.chance(0.25):
            first = rng.randint(1, total - 1)
            self.add(first, f"{members} index={self.last}{options}")
            older = rng.randint(2, self.last) if first > voters / 2 and self.chance(0.5) else self.last
            self.add(total - first, f"{members} index={older}{self.options()}")
        else:
            self.add(total, f"{members} index={self.last}{options}")
        self.founders = range(1, self.size + 1)
        if self.chance(0.6):
            self.add(rng.choice((1, 1, 2, 3, 7)), options)

    def add(self, count: int, state_and_options: str) -> None:
        """Create `count` nodes. Without an initial state they start empty, and must catch up from a snapshot."""
        if "async" in state_and_options:
            self.asynchronous.update(range(self.size + 1, self.size + count + 1))
        self.size += count
        self.say(f"add-nodes {count}{state_and_options}")

    def options(self) -> str:
        """Return random `add-nodes` options."""
        rng = self.rng
        options = ""
        if self.chance(0.4):
            options += " async-storage-writes=true"
        if self.chance(0.4):
            options += " prevote=true"
        if self.chance(0.4):
            options += " checkquorum=true" + rng.choice(("", " read-only=lease-based", " read-only=safe"))
        if self.chance(0.4):
            options += f" inflight={rng.randint(1, 4)}"
        if self.chance(0.4):
            options += f" max-committed-size-per-ready={rng.randint(1, 120)}"
        if self.chance(0.4):
            options += " step-down-on-removal=true"
        return options if self.validating else options + " disable-conf-change-validation=true"

    # Work and messages.

    def settle(self) -> None:
        """Process all pending work and messages."""
        if self.chance(0.2):  # A heartbeat makes the leader detect lost messages.
            self.say(f"tick-heartbeat {self.leader}")
        self.say("stabilize log-level=none" if self.chance(0.03) else "stabilize")
        self.applied = self.last

    def stabilize(self, nodes: Sequence[int]) -> None:
        """Process all pending work and messages among `nodes`."""
        if nodes:
            self.say(f"stabilize {in_a_row(nodes)}")

    def progress(self) -> None:
        """Randomly process all, some or none of the pending work and messages."""
        kind = self.rng.random()
        if kind < 0.5:
            self.settle()
        elif kind < 0.6:
            self.stabilize(self.some(self.nodes()))
        elif kind < 0.9:
            self.rounds()

    def rounds(self) -> None:
        """Let random nodes process Readys and receive messages."""
        for _ in range(self.rng.choice((1, 1, 1, 2))):
            self.work(self.some(self.nodes())[:4])
            for node in self.some(self.nodes())[:4]:
                self.deliver(node)

    def work(self, nodes: list[int]) -> None:
        """Process the Readys of `nodes`, one by one or in a single command. Their storage threads may lag behind."""
        asynchronous = [node for node in nodes if node in self.asynchronous]
        if self.chance(0.2):
            self.say(f"process-ready {in_a_row(nodes)}")
            if asynchronous:
                self.say(f"process-{self.rng.choice(('append', 'apply'))}-thread {in_a_row(asynchronous)}")
            return
        for node in nodes:
            self.say(f"process-ready {node}")
            for thread in ("append", "apply"):
                if self.chance(0.5 if node in asynchronous else 0.02):
                    self.say(f"process-{thread}-thread {node}")

    def deliver(self, node: int) -> None:
        """Deliver a node's messages: usually all, but sometimes only one type, and sometimes they are dropped."""
        kind = self.rng.random()
        if kind < 0.7:
            self.say(f"deliver-msgs {node}")
        elif kind < 0.8:
            self.say(f"deliver-msgs {node} type={self.rng.choice(_TYPES)}")
        elif kind < 0.88:
            self.drop([node])
        elif kind < 0.92:
            self.drop([node], self.rng.choice(_TYPES))
        elif kind < 0.96:
            others = self.some([*self.nodes(node), self.size + 1])
            self.say(f"deliver-msgs {node} drop={in_parentheses(others)}")
        else:
            self.say(f"deliver-msgs {in_a_row(self.some(self.nodes()))}")

    def drop(self, nodes: Sequence[int], type: str = "") -> None:
        """Drop the pending messages to `nodes`, optionally only those of one `type`."""
        self.say(f"deliver-msgs{f' type={type}' if type else ''} drop={in_parentheses(nodes)}")

    # Proposals, reads and elections.

    def propose(self, node: int) -> None:
        """Propose a uniquely numbered payload at `node`."""
        self.payloads += 1
        self.last += self.sure
        self.say(f"propose {node} p{self.payloads}{self.rng.choice(_ENDINGS) if self.chance(0.3) else ''}")

    def ask(self, node: int) -> None:
        """Start a ReadIndex request. There are only nine contexts, so that some reads share one."""
        self.say(f"read-index {node} r{self.rng.randint(1, 9)}")

    def expire(self, nodes: Sequence[int]) -> None:
        """Let an election timeout pass on `nodes`, so that their leader lease expires but they do not campaign."""
        for node in nodes:
            self.say(f"set-randomized-election-timeout {node} timeout=9")
            self.say(f"tick-election {node}")

    def run(self, node: int) -> None:
        """Make `node` start an election, by a `campaign` command or by an election timeout."""
        if self.chance(0.7):
            self.say(f"campaign {node}")
        else:
            self.say(f"set-randomized-election-timeout {node} timeout={self.rng.randint(1, 3)}")
            self.say(f"tick-election {node}")

    def won(self, node: int, sure: bool) -> None:
        """Assume that `node` is the new leader. If `sure`, also count the empty entry that starts its term."""
        self.leader = node
        self.sure = sure
        self.last += sure

    # Membership.

    def draw_changes(self, count: int) -> list[str]:
        """Generate `count` random membership changes that keep at least one voter, and update the estimated
        configuration.
        """
        rng = self.rng
        changes = []
        for _ in range(count):
            few = len(self.voters) == 1 or (len(self.voters) == 2 and self.chance(0.7))
            kind = rng.choice("vvvvllllrrrru")
            node = self.size + 1 if self.chance(0.05) else self.node()
            if kind in "rl" and self.chance(0.5):
                node = self.leader if self.chance(0.3) else rng.choice(self.voters)
            if few and node in self.voters:
                kind = "v"
            changes.append(f"{kind}{node}")
            if kind != "u":
                self.voters = [voter for voter in self.voters if voter != node] + [node] * (kind == "v")
                self.learners = [learner for learner in self.learners if learner != node] + [node] * (kind == "l")
        return changes


def in_a_row(nodes: Sequence[int]) -> str:
    return " ".join(map(str, nodes))


def in_parentheses(nodes: Sequence[int]) -> str:
    return f"({','.join(map(str, nodes))})"
