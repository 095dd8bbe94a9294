"""A state machine that keeps its state in a RocksDB: for states that are large and change all the time.

python -m examples.durable_rocksdb        needs the extra `rocksdb`
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
from pathlib import Path

if sys.platform == "win32":
    sys.exit("RocksDB needs a POSIX system, such as Linux or macOS; on Windows, use WSL")

from pyraft.host import Host, HostOptions, Request
from pyraft.host.durable_rocksdb import Pairs, RocksStateMachine


class Words(RocksStateMachine):
    """Counts how often each word occurs. Each request is a text."""

    applied = 0

    def apply_request(self, pairs: Pairs, request: Request) -> bytes:
        """Add the request's words to the counts, and reply with their number."""
        self.applied += 1
        words = request.data.split()
        for word in words:
            pairs.put(word, b"%d" % (int(pairs.get(word) or 0) + 1))
        return b"%d" % len(words)


async def live(directory: Path, text: bytes) -> str:
    """Start the node, propose `text`, stop the node, and return a summary of the result."""
    words = Words(directory / "words")
    options = HostOptions(
        cluster="words", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=directory / "data"
    )
    async with await Host.open(options) as host:
        group = await host.open_group("words", words)
        replayed = words.applied
        reply = await group.propose(text)
        begin_with_b = b" ".join(word + b"=" + count for word, count in words.pairs.items(b"b", b"c"))
        result = f"{reply.decode()} words; {begin_with_b.decode()}; {replayed} requests were replayed"
    words.close()
    return result


async def main() -> None:
    """Count words in two consecutive runs of the same node."""
    with tempfile.TemporaryDirectory() as directory:
        print("first life: ", await live(Path(directory), b"to be or not to be"))
        print("second life:", await live(Path(directory), b"let it be but better"))


if __name__ == "__main__":
    asyncio.run(main())
