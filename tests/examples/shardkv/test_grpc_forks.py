"""A fork beside shardkv's gRPC ports, in a process of its own: gRPC reads its setting when it is imported."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import asyncio, os, socket, sys

def check(event, arguments):
    if event == "import" and arguments[0] == "grpc":
        assert os.environ.get("GRPC_ENABLE_FORK_SUPPORT") == "0"

sys.addaudithook(check)
import examples.shardkv.serve
from examples.shardkv.rpc.streams import GrpcStreams

async def main():
    server = await GrpcStreams().listen("127.0.0.1:0", asyncio.Protocol)
    (ready, say_ready), (end, say_end) = os.pipe(), os.pipe()
    if (child := os.fork()) == 0:
        os.close(say_end)
        os.write(say_ready, b".")
        os.read(end, 1)
        os._exit(0)
    os.read(ready, 1)
    port = int(server.address.rpartition(":")[2])
    if sys.platform == "linux":
        listening = [row.split() for name in ("tcp", "tcp6") if os.path.exists(f"/proc/net/{name}")
                     for row in open(f"/proc/net/{name}")]
        sockets = {f"socket:[{row[9]}]" for row in listening if row[1].endswith(f":{port:04X}")}
        held = {os.readlink(f"/proc/{child}/fd/{fd}") for fd in os.listdir(f"/proc/{child}/fd")}
        assert sockets and not sockets & held, "the child has the port"
    await server.close()
    socket.create_server(("127.0.0.1", port)).close()

asyncio.run(main())
"""


@pytest.mark.slow
def test_forked_child_does_not_inherit_the_peer_port_and_grpc_fork_support_is_off():
    pytest.importorskip("grpc")
    environ = {name: text for name, text in os.environ.items() if name != "GRPC_ENABLE_FORK_SUPPORT"}
    root = Path(__file__).parents[3]
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=root, env=environ, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr
