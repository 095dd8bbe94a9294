"""`python -m tests.simulators.slow`: run real hosts with slow disks, links and state machines, and no failures.

A seed stands for one run. Exit code: 0 if no seed failed, and 1 if one did.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from rafttest.seeds.campaign import Campaign, Simulator, add_arguments, seeds
from rafttest.seeds.seed import Seed
from tests.simulators.slow.seeds import shrink, simulate


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the seeds that the command line asks for, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.slow", description=__doc__)
    add_arguments(parser, "the hosts")
    simulator = Simulator(
        command=parser.prog,
        simulate=simulate,
        shrink=shrink,
        coverage_points={},
        shown=("requests acknowledged", "reads checked"),
        enough=0,
    )
    options = parser.parse_args(arguments)
    return Campaign(simulator, options).run(map(Seed, seeds(options)))


if __name__ == "__main__":
    sys.exit(main())
