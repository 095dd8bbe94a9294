"""`python -m tests.host.stream_server server ...`: a node of a replicated counter, for clients of the stream."""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser

from examples.counter.options import add_server_options, host_options
from examples.counter.server import Counter
from pyraft.host import Host, HostOptions, serve_clients


async def run(options: HostOptions) -> None:
    async with await Host.open(options) as host:
        counter = Counter()
        group = await host.open_group("counter", counter)
        async with await serve_clients(group, options.client_address, query=counter.answer):
            raise await host.failure


if __name__ == "__main__":
    parser = ArgumentParser()
    add_server_options(parser.add_subparsers().add_parser("server"))
    asyncio.run(run(host_options(parser.parse_args(), "counter")))
