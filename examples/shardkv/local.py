"""`shardkv local`: run a cluster on this machine.

Ctrl-C stops it. The next start continues with its data.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from importlib import import_module
from pathlib import Path
from typing import Final

from pyraft.host import new_event_loop
from pyraft.processes import check_one_cluster, exiting_by_exception, is_port_free
from pyraft.user_input import argument, printable, typed_path
from pyraft.util.command import command_line, shell_lines, what_is_missing

from . import settings
from .processes import Processes, found_groups
from .routes import Routes

MAX_HOSTS: Final = 9
_PAGE_PORT: Final = 8300


@exiting_by_exception()
def main(arguments: list[str]) -> int:
    """Run a cluster until a signal arrives or all nodes have exited; return the exit status."""
    parser = ArgumentParser(prog="shardkv local", description=__doc__)
    parser.add_argument("--hosts", type=int, default=3, help="number of nodes (%(default)s)")
    parser.add_argument("--groups", type=int, default=4, help="shard groups of a new cluster (%(default)s)")
    parser.add_argument("--port", type=int, default=8301, help="client port of node 1; other nodes use the next ports")
    parser.add_argument(
        "--peer-port", type=int, default=9301, help="peer port of node 1; other nodes use the next ports"
    )
    parser.add_argument("--http", type=int, help=f"port of a page with the map; 0 for none ({_PAGE_PORT})")
    parser.add_argument(
        "--data-dir",
        type=argument(typed_path),
        default=Path("shardkv-local"),
        help="directory for the data of all nodes (%(default)s)",
    )
    settings.add_kinds(parser)
    given = parser.parse_args(arguments)
    if not 1 <= given.hosts <= MAX_HOSTS or given.groups < 1:
        parser.error(f"expected 1 to {MAX_HOSTS} hosts and at least 1 group, got {given.hosts} and {given.groups}")
    try:
        check_one_cluster(given.data_dir, given.hosts)
    except ValueError as error:
        parser.error(
            f"--hosts {given.hosts}: {printable(str(error))}. To grow the cluster, start it with its old --hosts, "
            "start each new node with `shardkv serve` and the old --cluster, and run `shardkv ctl members`. For a new "
            "cluster, use another --data-dir"
        )
    if not any(map(is_port_free, range(given.port, given.port + given.hosts))):
        parser.exit(1, f"{parser.prog}: no node can listen at its port: stop what runs there, or use another --port\n")
    if given.http is None:
        given.http = _default_page_port()
    elif given.http:
        import_module(".page", __package__)  # a missing extra is reported before any node starts
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(_run(given))


def _default_page_port() -> int:
    """Return the page's default port, or 0 if its optional dependencies are missing. The store runs without them."""
    try:
        import_module(".page", __package__)
    except ModuleNotFoundError as error:
        print(f"There is no page with the map; it {what_is_missing(error)}", flush=True)
        return 0
    return _PAGE_PORT


async def _run(given: Namespace) -> int:
    page = f"127.0.0.1:{given.http}" if given.http else ""
    processes = Processes(given.data_dir, given.hosts, given.port, given.peer_port, page, options=settings.kinds(given))
    return await processes.run(lambda: _greet(processes, given.groups, page))


async def _greet(processes: Processes, groups: int, page: str) -> None:
    """Create the initial groups, then print usage hints once the cluster serves."""
    servers = [*processes.servers.values()]
    async with Routes(servers) as routes:
        await found_groups(routes, len(servers), groups)
        count = len(routes.map.groups)
    if page:
        print(f"\nhttp://{page}/ shows the map of slots.")
    ctl = f"{command_line(__package__)} ctl"
    lines = shell_lines({"SHARDKV_SERVERS": ",".join(servers)}, [f"{ctl} put colour green", f"{ctl} status"])
    print(
        f"\n{len(servers)} nodes serve {count} groups; their data is in {printable(str(processes.directory))}.\n"
        "Ctrl-C stops them. In another terminal:\n\n" + "".join(f"    {line}\n" for line in lines),
        flush=True,
    )
