"""A sharded key-value store.

    shardkv local --hosts 3 --groups 4      a cluster on this machine
    shardkv ctl status                      reads, writes and administration
    shardkv backup FILE                     back up a running store; `verify` checks the file
    shardkv restore FILE --id 1 ...         restore the directory of one initial member of a new store
    shardkv chaos --seconds 60              check that nothing is lost when nodes die and slots move
    shardkv load                            measure the write throughput of one group and of all groups
    shardkv fill                            write 1 GiB to three nodes; check memory use and restart time
    shardkv serve --id 1 ...                one node

Each takes --help.
"""

from __future__ import annotations

import importlib
import sys

from pyraft.util.command import run_command


def main(arguments: list[str]) -> int:
    """Run the subcommand named by the first argument and return the exit status."""
    if arguments and arguments[0] in ("backup", "verify", "restore"):
        return int(importlib.import_module(".backup_commands", __package__).main(arguments))
    if not arguments or arguments[0] not in ("local", "ctl", "chaos", "load", "fill", "serve"):
        print(__doc__)
        return 0 if arguments and arguments[0] in ("-h", "--help", "help") else 2
    code: int = importlib.import_module(f".{arguments[0]}", __package__).main(arguments[1:])
    return code


def cli() -> int:
    """Run the installed `shardkv` command."""
    return run_command("shardkv", main)


if __name__ == "__main__":
    sys.exit(cli())
