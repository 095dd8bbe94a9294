"""`shardkv backup`, `shardkv verify` and `shardkv restore`."""

from __future__ import annotations

import asyncio
import math
import os
import sqlite3
import sys
from argparse import ArgumentParser, Namespace
from pathlib import Path
from typing import Final

from pyraft.host import DataDirectoryError, HostOptions, LogError, NotServedError
from pyraft.host.backup import ArchiveError
from pyraft.user_input import argument, printable, typed_choice, typed_list, typed_members, typed_path
from pyraft.util.terminal import progress_bar

from . import certificates
from .backup import save
from .backup_file import read_contents
from .backup_restore import restore
from .routes import Routes
from .serve import CLUSTER, SERVERS
from .settings import LOGS
from .shard.operations import PAIR

_REQUEST_SECONDS: Final = 10.0


def main(arguments: list[str]) -> int:
    """Run the subcommand named by the first argument and return the exit status."""
    given = _parser().parse_args(arguments)
    try:
        print(printable(given.run(given)))
    except ArchiveError as error:
        print(printable(f"{given.file}: {error}"), file=sys.stderr)
        return 1
    except (NotServedError, DataDirectoryError, LogError, ValueError, OSError, sqlite3.Error) as error:
        print(printable(str(error)), file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("interrupted; run the same command again", file=sys.stderr)
        return 130
    return 0


def _parser() -> ArgumentParser:
    parser, path = ArgumentParser(prog="shardkv"), argument(typed_path)
    commands = parser.add_subparsers(required=True)

    def command(name: str, run: object, text: str) -> ArgumentParser:
        one = commands.add_parser(name, description=text)
        one.set_defaults(run=run)
        one.add_argument("file", type=path)
        return one

    backup = command("backup", _backup, "Write all keys and values of a running store to a local file.")
    add, default = backup.add_argument, os.environ.get("SHARDKV_SERVERS", SERVERS)
    add("--servers", type=typed_list, default=default, help="HOST:PORT of nodes (SHARDKV_SERVERS, or %(default)s)")
    add("--seconds", type=float, default=60.0, help="fail if a slot is unavailable for this long (%(default)s)")
    certificates.add_arguments(backup)
    command("verify", _verify, "Read a backup, and check that it is complete.")
    add = command("restore", _restore, "Create the data directory of one initial member of a new store.").add_argument
    add("--id", type=int, required=True, help="the id of the node to restore")
    add(
        "--cluster",
        type=argument(typed_members),
        default=CLUSTER,
        help="ID=HOST:PORT of all initial members (%(default)s)",
    )
    add("--servers", type=typed_list, default=SERVERS, help="client addresses, in the order of --cluster (%(default)s)")
    add("--data-dir", type=path, help="an empty data directory (shardkv-1 for node 1, and so on)")
    add(
        "--log",
        type=argument(typed_choice, LOGS),
        metavar="|".join(LOGS),
        help="the log backend (by default chosen when the node first starts)",
    )
    return parser


def _backup(given: Namespace) -> str:
    if not 0 < given.seconds < math.inf:
        raise ValueError(f"expected more than 0 seconds, got {given.seconds}")

    async def work() -> None:
        async with Routes(given.servers, min(given.seconds, _REQUEST_SECONDS), certificates.read(given)) as routes:
            with progress_bar("reading") as progress:
                await save(routes, given.file, seconds=given.seconds, progress=progress)

    asyncio.run(work())
    return _verify(given)


def _verify(given: Namespace) -> str:
    with given.file.open("rb") as file:
        with progress_bar("checking") as progress:
            contents = read_contents(file, progress)
        found, pairs = contents.map, 0
        with progress_bar("counting") as progress:
            for slot in range(len(found.owners)):
                pairs += sum(key.startswith(PAIR) for key, _ in contents.records(slot))
                progress(slot, len(found.owners))
    return f"{given.file} is whole: {pairs} pairs in {len(found.owners)} slots, for {len(found.staying())} groups"


def _restore(given: Namespace) -> str:
    founders, directory = given.cluster, given.data_dir or Path(f"shardkv-{given.id}")
    if given.id not in founders:
        raise ValueError(f"node {given.id} is not among the initial members {sorted(founders)}")
    if len({*given.servers}) != len(founders) or len(given.servers) != len(founders):
        raise ValueError(f"expected {len(founders)} different addresses in --servers, one for each node of --cluster")
    options = HostOptions(cluster="shardkv", node=given.id, founders=founders, data_dir=directory, log=given.log or "")
    with progress_bar("restoring") as progress:
        new = restore(given.file, options, dict(zip(founders, given.servers, strict=True)), progress=progress)
    own = ", ".join(["meta", *(str(number) for number, group in new.groups.items() if given.id in group.nodes)])
    return f"restored the groups {own} in {directory}; do the same for each initial member, then start them"
