"""Runs seeds of the simulator of pyraft.io: python -m tests.simulators.io --minutes 5"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from itertools import count

from .options import draw
from .run import missing_points, run


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.io", description=__doc__)
    parser.add_argument("--minutes", type=float, default=1.0, help="how long to run seeds (default: 1)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--keep-going", action="store_true", help="do not stop at the first violation")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its trace")
    arguments = parser.parse_args()
    if arguments.seed is not None:
        return show(arguments.seed)
    return search(arguments.first, 60 * arguments.minutes, arguments.keep_going)


def show(seed: int) -> int:
    options = draw(seed)
    result = run(options)
    print(*result.trace, options, result.violation or "no violation", sep="\n")
    return 0 if result.violation is None else 1


def search(first: int, seconds: float, keeps_going: bool) -> int:
    counts: Counter[str] = Counter()
    failures = 0
    began = time.monotonic()
    for seed in count(first):
        result = run(draw(seed))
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
    missing = missing_points(counts)
    if missing:
        print(f"never happened: {'; '.join(missing)}")
    return 1 if failures or missing else 0


if __name__ == "__main__":
    sys.exit(main())
