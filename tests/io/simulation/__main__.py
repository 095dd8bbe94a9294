"""Runs seeds of the simulator of own loops: python -m tests.io.simulation --minutes 5"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from itertools import count

from .options import draw, draw_example
from .run import COVERAGE_POINTS, EXAMPLE_POINTS, missing_points, run


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.io.simulation", description=__doc__)
    parser.add_argument("--minutes", type=float, default=1.0, help="how long to run seeds (default: 1)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--keep-going", action="store_true", help="do not stop at the first violation")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its trace")
    parser.add_argument("--example", action="store_true", help="run the node of examples/own_loop")
    arguments = parser.parse_args()
    if arguments.seed is not None:
        return show(arguments.seed, arguments.example)
    return search(arguments.first, 60 * arguments.minutes, arguments.keep_going, arguments.example)


def show(seed: int, is_example: bool) -> int:
    options = draw_example(seed) if is_example else draw(seed)
    result = run(options)
    print(*result.trace, options, result.violation or "no violation", sep="\n")
    return 0 if result.violation is None else 1


def search(first: int, seconds: float, keeps_going: bool, is_example: bool = False) -> int:
    counts: Counter[str] = Counter()
    failures = 0
    began = time.monotonic()
    for seed in count(first):
        result = run(draw_example(seed) if is_example else draw(seed))
        counts += result.counts
        elapsed = time.monotonic() - began
        if result.violation is not None:
            print(f"seed {seed}, after {elapsed:.0f} s, violates {result.violation}", flush=True)
            failures += 1
            if not keeps_going:
                return 1
        if elapsed >= seconds:
            break
    for point, number in sorted(counts.items()):
        print(f"{number:8} {point}")
    print(f"seeds {first} to {seed}: {failures} with a violation")
    missing = missing_points(counts, EXAMPLE_POINTS if is_example else COVERAGE_POINTS)
    if missing:
        print(f"never happened: {'; '.join(missing)}")
    return 1 if failures or missing else 0


if __name__ == "__main__":
    sys.exit(main())
