"""A replicated counter: `python -m examples.counter server --id 1`, and `... client add 5`."""

from __future__ import annotations

import asyncio
import logging
from argparse import ArgumentParser, Namespace
from contextlib import suppress

from examples.counter.client import CounterClient, RefusedError
from examples.counter.options import (
    CANNOT_START,
    add_client_options,
    add_server_options,
    errors_in_a_line,
    host_options,
)
from examples.counter.server import run, run_server


def arguments() -> Namespace:
    parser = ArgumentParser(prog="python -m examples.counter", description=__doc__)
    roles = parser.add_subparsers(dest="role", required=True)
    add_server_options(roles.add_parser("server", help="run one node of the cluster"))
    client = roles.add_parser("client", help="ask the cluster for something")
    add_client_options(client)
    client.add_argument("request", type=str.lower, choices=("add", "get"))
    client.add_argument("amount", type=int, nargs="?", default=1, help="what to add (%(default)s)")
    return parser.parse_args()


async def ask(given: Namespace) -> int:
    """Send the request from the command line, and return the counter's value."""
    client = CounterClient(given.servers)
    try:
        return await (client.add(given.amount) if given.request == "add" else client.get())
    finally:
        client.close()


if __name__ == "__main__":
    given = arguments()
    if given.role == "client":
        with errors_in_a_line("counter", RefusedError, TimeoutError):
            print(asyncio.run(ask(given)))
    else:
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
        with suppress(KeyboardInterrupt), errors_in_a_line("counter", *CANNOT_START):
            run_server(run(host_options(given, "counter")))
