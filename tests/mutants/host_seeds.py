"""`python -m tests.mutants.host_seeds`: run seeds of `sim-host` from 1 on, and print the first with a violation.

A seed's schedule changes with each change of the host, so a row's `host_seeds` may stop finding its bug. This is then
the next killer. Run it in a copy from `--plant` to find a new seed for the row. Exit code 1 if a seed failed.
"""

from __future__ import annotations

import gc
import sys
from typing import Final

from rafttest.host_sim import run

SEEDS: Final = 150
"""About two minutes of processor time."""


def main() -> int:
    """Return the exit code."""
    for seed in range(1, SEEDS + 1):
        print(f"seed {seed} of {SEEDS}", end="\r", file=sys.stderr, flush=True)
        if (violation := run(seed).violation) is not None:
            print(f"FAILED tests/mutants/host_seeds.py, seed {seed} - {violation}")
            return 1
        gc.collect()
    return 0


if __name__ == "__main__":
    sys.exit(main())
