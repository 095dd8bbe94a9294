"""`python -m tests.simulators.service`: simulate a service with keys, locks, jobs and transactions."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from rafttest.seeds.campaign import Simulator
from tests.simulators.campaigns import ENOUGH, run_campaign
from tests.simulators.service.invariants import COVERAGE_POINTS, SHOWN
from tests.simulators.service.run import ServiceRun, shrink, simulate


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the seeds that the command line asks for, and return the exit code."""
    simulator = Simulator(
        command="python -m tests.simulators.service",
        simulate=simulate,
        shrink=shrink,
        coverage_points=COVERAGE_POINTS,
        shown=SHOWN,
        enough=ENOUGH,
    )
    return run_campaign(simulator, ServiceRun, __doc__, arguments)


if __name__ == "__main__":
    sys.exit(main())
