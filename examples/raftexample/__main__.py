"""A replicated key-value store.

    python -m examples.raftexample [serve] --id 1 --cluster http://127.0.0.1:9021,... --port 9121      one node
    python -m examples.raftexample local -n 3                                  a cluster on this machine
    python -m examples.raftexample ctl put colour green                        reads, writes and administration

Each has --help. docs/raftexample.md is the guide.
"""

from __future__ import annotations

import sys


def main(arguments: list[str]) -> int:
    """Do what the first word says; return the status to exit with. Without one, be a node."""
    command, rest = (arguments[0], arguments[1:]) if arguments else ("", [])
    if command == "local":
        from .local import main as run_cluster

        return run_cluster(rest)
    if command == "ctl":
        from .ctl import main as control

        return control(rest)
    if command in ("-h", "--help", "help"):
        print(__doc__)
        return 0
    if command and command != "serve" and not command.startswith("-"):
        print(f"raftexample: there is no command {command}: expected serve, local or ctl", file=sys.stderr)
        return 2
    from .node import serve

    return serve(rest if command == "serve" else arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
