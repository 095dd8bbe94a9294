"""Nodes on loopback, each of which runs the version that a test chooses."""

import asyncio
import inspect
import re

from released_code import TODAY, start
from waiting import until

from examples.raftexample.chaos.cluster_processes import ClusterProcesses
from examples.raftexample.client import RefusedError, UnknownOutcomeError

SECONDS = 60
"""The limit for anything that is waited for."""
SHORT_LOG = ["--snapshot-entries", 40, "--catch-up-entries", 3]
"""Flags of shardkv."""


class Nodes(ClusterProcesses):
    """Ports, directories and processes. `arguments` is a node's command line, the same for every version."""

    def __init__(self, directory, size=3, options=()):
        super().__init__(directory, size, options)
        self.founders = list(self.nodes)

    def add(self, id):
        node = super().add(id)
        node.log.touch()  # some members never run
        return node

    def arguments(self, id):
        node = self.nodes[id]
        listed = self.founders if id in self.founders else range(1, id + 1)
        cluster = ",".join(self.nodes[one].peer_url for one in listed)
        own = ["--id", id, "--port", node.port, "--data-dir", node.data, *([] if id in self.founders else ["--join"])]
        return ["-m", "examples.raftexample", "--cluster", cluster, *own, *self.options]

    def run(self, version, *ids, more=(), **place):
        for id in ids:
            node = self.nodes[id]
            assert node.process is None
            with node.log.open("ab", buffering=0) as log:
                log.write(f"--- {version}\n".encode())
                node.process = start(version, [*self.arguments(id), *more], stdout=log, stderr=log, **place)
            node.paused = node.may_end = False

    async def end(self, how, *ids):
        """`how`: "kill" for SIGKILL, "stop" for SIGTERM."""
        for id in ids:
            if how == "kill":
                self.kill(id)
            else:
                self.nodes[id].may_end = True  # another task may check the nodes while this one exits
                assert await asyncio.to_thread(self.stop, id, SECONDS) == 0, self.tail(id)

    async def until(self, what, condition):
        """Return the first true result of `condition`, which may be async, and is repeated while nodes do not serve."""
        last = None

        async def attempt():
            nonlocal last
            self.check()
            try:
                result = condition()
                last = await result if inspect.isawaitable(result) else result
            except (RefusedError, UnknownOutcomeError) as error:
                last = error
                return None
            return last

        def explain():
            logs = "\n".join(f"node {id}:\n{self.tail(id, 12)}" for id in self.nodes)
            return f"{what}; last: {last!r}\n{logs}"

        return await until(attempt, seconds=SECONDS, every=0.02, explain=explain)

    def errors(self):
        """Return the lines that today's code has logged about a bug, and any version about states that differ."""
        found = []
        for node in self.nodes.values():
            for life in re.split(r"^--- ", node.log.read_text(), flags=re.MULTILINE):
                wrong = r" ERROR |Traceback|differs from" if life.startswith(TODAY) else "differs from"
                found += [f"node {node.id}: {line}" for line in life.splitlines() if re.search(wrong, line)]
        return found


class ShardNodes(Nodes):
    """Nodes of shardkv."""

    @property
    def servers(self):
        return [f"127.0.0.1:{node.port}" for node in self.nodes.values()]

    def arguments(self, id):
        node = self.nodes[id]
        cluster = ",".join(f"{one.id}=127.0.0.1:{one.peer_port}" for one in self.nodes.values())
        own = ["--id", id, "--listen", f"127.0.0.1:{node.port}", "--data-dir", node.data]
        return ["-m", "examples.shardkv", "serve", *own, "--cluster", cluster, "--servers", ",".join(self.servers)]
