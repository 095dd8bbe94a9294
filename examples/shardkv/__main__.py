"""A sharded key-value store.

    python -m examples.shardkv local --hosts 3 --groups 4      a cluster on this machine
    python -m examples.shardkv ctl status                      everything else, from the shell
    python -m examples.shardkv chaos --seconds 60              proof that nothing is lost when nodes die and slots move
    python -m examples.shardkv load                            writes a second: one group, and all of them
    python -m examples.shardkv serve --id 1 ...                one node

Each takes --help.
"""

from __future__ import annotations

import sys

from . import chaos, ctl, load, local, serve


def main(arguments: list[str]) -> int:
    """Do what the first word says; return the status to exit with."""
    commands = {"local": local.main, "ctl": ctl.main, "chaos": chaos.main, "load": load.main, "serve": serve.main}
    if not arguments or arguments[0] not in commands:
        print(__doc__)
        return 0 if arguments and arguments[0] in ("-h", "--help", "help") else 2
    return commands[arguments[0]](arguments[1:])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
