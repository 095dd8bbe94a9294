"""The command line that the simulators of the service, of deployments and of the store's client share."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from rafttest.seeds.campaign import Campaign, Simulator, add_arguments, add_fault_arguments, seeds
from tests.simulators.client.run import ClientRun
from tests.simulators.deployment.run import ReplicasRun
from tests.simulators.service.run import ServiceRun

R = TypeVar("R", ServiceRun, ReplicasRun, ClientRun)

ENOUGH: Final = 1000
"""A run of --minutes with this many seeds must have reached every coverage point."""
_USE: Final = f"""A seed stands for one run. If a seed fails, the run is made as short as possible, and the command that
repeats it is printed. Exit code: 0 if nothing failed, 1 if something did, or if a run of --minutes with at least
{ENOUGH} seeds has missed a coverage point. With --without, a missed point is only printed."""


def run_campaign(
    simulator: Simulator[R],
    make_run: Callable[[int, tuple[str, ...], int | None], R],
    about: str | None,
    arguments: Sequence[str] | None,
) -> int:
    """Run the seeds that the command line asks for, and return the exit code."""
    parser = argparse.ArgumentParser(prog=simulator.command, description=about, epilog=_USE)
    add_arguments(parser, "the nodes")
    add_fault_arguments(parser, lambda faults: make_run(0, faults, None).options())
    options = parser.parse_args(arguments)
    campaign = Campaign(replace(simulator, can_reach_all_points=not options.without), options)
    return campaign.run(make_run(seed, options.without, options.until) for seed in seeds(options))
