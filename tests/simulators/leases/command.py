"""`python -m tests.simulators.leases`: look for a broken lease in every order of a few events.

Each search has one initial state, one set of options and a limit on rare events. It goes as deep as --states allows.
The output shows the depth, the number of states, and the shortest sequence of events that breaks a lease, if there is
one. The exit code is 0 if no search found a broken lease, 1 if one did, and 2 for invalid arguments.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, as_completed
from typing import Final, NamedTuple

from pyraft.user_input import argument, typed_choice
from tests.simulators.leases.group import Budget
from tests.simulators.leases.search import Found, search
from tests.simulators.leases.starts import STARTS, VARIANTS, setting_of, start

BUDGETS: Final[Mapping[str, Budget]] = {
    "time and messages": Budget(campaigns=0, restarts=0, transfers=0, forgets=0, copies=0, reads=0),
    "two campaigns": Budget(campaigns=2, restarts=0, transfers=0, forgets=0, copies=0, reads=0),
    "a restart": Budget(campaigns=1, restarts=1, transfers=0, forgets=0, copies=0, reads=0),
    "a transfer": Budget(campaigns=1, restarts=0, transfers=1, forgets=0, copies=0, reads=1),
    "a copy": Budget(campaigns=1, restarts=0, transfers=0, forgets=0, copies=1, reads=0),
    "a forgotten leader": Budget(campaigns=1, restarts=0, transfers=0, forgets=1, copies=0, reads=0),
}
_DEEPEST: Final = 60


class Task(NamedTuple):
    """The parameters of one search."""

    variant: str
    start: str
    budget: str
    election_tick: int
    messages: int
    states: int
    depth: int
    off: tuple[str, ...]

    def __str__(self) -> str:
        return f"n={self.election_tick} {self.variant:12} {self.start:15} {self.budget:18}"


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.leases", description=__doc__)
    add = parser.add_argument
    add(
        "--states",
        type=int,
        default=20_000,
        help="maximum number of states in each search (default: 20000, about a minute for all searches)",
    )
    add("--depth", type=int, default=_DEEPEST, help="maximum number of events in a sequence")
    add(
        "--election-tick",
        type=int,
        choices=(3, 4),
        action="append",
        help="use only this election timeout, in ticks (default: 3 and 4)",
    )
    add(
        "--start",
        type=argument(typed_choice, STARTS),
        choices=tuple(STARTS),
        action="append",
        help="search only from this initial state",
    )
    add(
        "--variant",
        type=argument(typed_choice, VARIANTS),
        choices=tuple(VARIANTS),
        action="append",
        help="use only this set of Config options",
    )
    add(
        "--budget",
        type=argument(typed_choice, BUDGETS),
        choices=tuple(BUDGETS),
        action="append",
        help="allow only this set of rare events",
    )
    add(
        "--messages",
        type=int,
        default=6,
        help="maximum number of messages in flight; further messages are lost (default: 6)",
    )
    add(
        "--off",
        type=str.lower,
        action="append",
        default=[],
        metavar="OPTION",
        help="turn off this Config option, to see whether a lease breaks without it",
    )
    add("--jobs", type=int, default=os.cpu_count() or 1, help="number of worker processes")
    return parser.parse_args(arguments)


def tasks(options: argparse.Namespace) -> Iterator[Task]:
    """Yield the searches that the options select, skipping event budgets that do not apply to a variant."""
    for election_tick in options.election_tick or (3, 4):
        for variant in options.variant or VARIANTS:
            for name in options.start or STARTS:
                for budget in options.budget or BUDGETS:
                    if budget != "a forgotten leader" or variant == "node by node":
                        yield Task(
                            variant,
                            name,
                            budget,
                            election_tick,
                            options.messages,
                            options.states,
                            options.depth,
                            tuple(options.off),
                        )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the searches, print each result as it arrives, and return the exit code."""
    options = parse(arguments)
    todo = list(tasks(options))
    if not todo or options.states < 1 or options.depth < 1:
        why = "--states and --depth must be at least 1" if todo else "that --budget does not fit that --variant"
        print(f"nothing would be searched: {why}", file=sys.stderr)
        return 2
    began, states, failed = time.monotonic(), 0, 0
    with ProcessPoolExecutor(options.jobs) as pool:
        waiting: dict[Future[tuple[Found, float]], Task] = {pool.submit(carry_out, task): task for task in todo}
        for done, future in enumerate(as_completed(waiting), start=1):
            found, seconds = future.result()
            states += found.states
            failed += bool(found.schedule)
            end = "BROKEN" if found.schedule else "all of it" if found.is_complete else "holds"
            print(
                f"[{done}/{len(todo)}] {waiting[future]} {found.states:8} states  depth {found.depth:2}  "
                f"{seconds:6.1f} s  {end}",
                flush=True,
            )
            for step in found.schedule:
                print(f"        {step}")
    print(f"{len(todo)} searches, {states} states in {time.monotonic() - began:.0f} s; {failed} found a broken lease")
    return 1 if failed else 0


def carry_out(task: Task) -> tuple[Found, float]:
    """Run one search, and return its result and its duration in seconds."""
    began = time.monotonic()
    setting = setting_of(task.variant, task.election_tick, task.messages, **dict.fromkeys(task.off, False))
    first = start(task.start, setting, BUDGETS[task.budget])
    return search(setting, first, task.depth, task.states), time.monotonic() - began
