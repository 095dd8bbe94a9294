"""`python -m tests.simulators.mixed`: test clusters that mix pyraft and etcd/raft nodes.

Each seed runs one cluster with random faults, and checks every invariant at each event. At the end there must be a
leader, a write must commit, reads must be answered, and all states must be equal. The exit code is 0 if no invariant
was violated, or if Go is not installed. It is 1 after a violation, or if 50 or more runs with one release never reached
an expected situation. It is 2 if the Go program fails or cannot be built.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import Final

from pyraft.user_input import argument, typed_choice
from rafttest.etcd.compare import NoReferenceError
from tests.simulators.mixed.coverage import ENOUGH, unseen
from tests.simulators.mixed.go_process import RELEASES, GoProcess, GoProcessError, build, library_of
from tests.simulators.mixed.python_node import PythonNode
from tests.simulators.mixed.run import MixedResult, run

_PORTION: Final = 10


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.mixed", description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, default=1, help="the first seed (default: 1)")
    add("--runs", type=_positive, default=50, help="number of seeds for each etcd/raft release (default: 50)")
    add(
        "--library",
        type=argument(typed_choice, RELEASES),
        choices=tuple(RELEASES),
        action="append",
        help="test only this etcd/raft release (default: all)",
    )
    add("--jobs", type=_positive, default=os.cpu_count() or 1, help="number of worker processes")
    return parser.parse_args(arguments)


def _positive(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"expected at least 1, got {number}")
    return number


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the seeds, print the coverage counts, and return the exit code."""
    options, is_good = parse(arguments), True
    with tempfile.TemporaryDirectory() as folder:
        for release in options.library or RELEASES:
            try:
                program = build(folder, release)
                is_good = _play(program, release, options) and is_good
            except NoReferenceError as error:
                print(error)
                return error.exit_code
            except GoProcessError as error:
                print(error)
                return 2
    return 0 if is_good else 1


def _play(program: str, release: str, options: argparse.Namespace) -> bool:
    """Run the seeds against one release. Return True if none failed and no required coverage point was missed."""
    seeds = range(options.seed, options.seed + options.runs)
    portions = [seeds[at : at + _PORTION] for at in range(0, len(seeds), _PORTION)]
    began, counts, done, events, failed = time.monotonic(), Counter[str](), 0, 0, 0
    traces = hashlib.blake2b(digest_size=16)
    with ProcessPoolExecutor(options.jobs) as pool:
        for results in pool.map(play, [program] * len(portions), [release] * len(portions), portions):
            for result in results:
                done += 1
                events += result.events
                counts.update(result.counts)
                traces.update(result.trace_hash.encode())
                if result.broken:
                    failed += 1
                    _tell(release, result)
            print(f"{release}: {done} of {options.runs} groups, {events} events, {failed} failures", flush=True)
    for name, count in sorted(counts.items()):
        print(f"{count:10}  {name}")
    print(
        f"{release}: {options.runs} groups, {events} events in {time.monotonic() - began:.0f} s; "
        f"{failed} failures; traces {traces.hexdigest()}"
    )
    missing = unseen(counts, (PythonNode.library, library_of(release))) if options.runs >= ENOUGH else []
    if missing:
        print(f"{release}: not reached: {', '.join(missing)}")
    return not failed and not missing


def play(program: str, release: str, seeds: Sequence[int]) -> list[MixedResult]:
    """Run `seeds` with one shared Go process, and return their results."""
    with GoProcess(program, release) as process:
        return [run(process, seed) for seed in seeds]


def _tell(release: str, result: MixedResult) -> None:
    for line in result.recent:
        print(f"    {line}")
    print(f"{release}: seed {result.seed} violates an invariant: {result.broken}")
    print(f"    again: python -m tests.simulators.mixed --library {release} --seed {result.seed} --runs 1")
