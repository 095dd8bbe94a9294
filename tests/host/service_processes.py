"""Servers of `examples.counter` and `examples.lock` as processes on loopback."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

from pyraft.processes import Child, Supervisor


class Servers(Supervisor[Child]):
    """Three nodes of `module`; their data is in `folder`. All are killed at the end."""

    def __init__(self, module: str, folder: Path) -> None:
        super().__init__({id: Child(log=folder / f"log-{id}") for id in (1, 2, 3)})
        self.cluster = ",".join(f"{id}=127.0.0.1:{node.reserve_port()}" for id, node in self.nodes.items())
        self.clients = {id: f"127.0.0.1:{node.reserve_port()}" for id, node in self.nodes.items()}
        self._module = module
        for id, node in self.nodes.items():
            own = ["--id", str(id), "--listen", self.clients[id], "--data-dir", str(folder / str(id))]
            node.command = [sys.executable, "-m", module, "server", "--cluster", self.cluster, *own]

    def __enter__(self) -> Servers:
        self.start_all()
        return self

    def client(self, *arguments: str) -> subprocess.Popen[str]:
        """Run the command that is for clients."""
        command = [sys.executable, "-m", self._module, arguments[0], "--servers", ",".join(self.clients.values())]
        return subprocess.Popen([*command, *arguments[1:]], stdout=subprocess.PIPE, text=True)

    async def ask(self, id: int, line: str) -> str:
        """Send one line to one node; return its answer, once it says anything but `again`."""
        host, port = self.clients[id].split(":")
        async with asyncio.timeout(60):
            while True:
                try:
                    reader, writer = await asyncio.open_connection(host, int(port))
                    writer.write(line.encode() + b"\n")
                    answer = (await reader.readline()).decode().removesuffix("\n")
                    writer.close()
                except ConnectionError:
                    answer = "again"
                if not answer.startswith("again") and answer != "leader ":
                    return answer
                await asyncio.sleep(0.05)

    async def leader(self) -> int:
        """The node that serves reads."""
        while True:
            for id in self.running():
                if (await self.ask(id, "read x")).startswith("ok"):
                    return id
            await asyncio.sleep(0.05)
