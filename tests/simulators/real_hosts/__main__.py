"""Run drawn calls on real hosts with new seeds: `python -m tests.simulators.real_hosts --minutes 10`."""

import argparse
import secrets
import sys
import time
import traceback

import hypothesis
from hypothesis.stateful import run_state_machine_as_test

from .steps import SETTINGS, Steps

_STEPS = 8


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.real_hosts", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="begin no run after so long (%(default)s)")
    parser.add_argument("--seed", type=int, default=secrets.randbits(32), help="the first one (default: a new one)")
    parser.add_argument("--on-disk", action="store_true", help="keep the data in TMPDIR, and not in /dev/shm")
    options = parser.parse_args(arguments)
    Steps.in_memory = not options.on_disk
    deadline, failed = time.monotonic() + 60 * options.minutes, []

    settings = hypothesis.settings(SETTINGS, max_examples=1, stateful_step_count=_STEPS)
    seed = options.seed
    while (left := deadline - time.monotonic()) > 0:
        print(f"seed {seed}: {Steps.counts['rows']} rows so far, {left:.0f} s left", flush=True)
        try:
            run_state_machine_as_test(hypothesis.seed(seed)(lambda: Steps()), settings=settings)  # noqa: PLW0108
        except Exception:
            traceback.print_exc()
            failed.append(seed)
        seed += 1
    print(", ".join(f"{what}: {count}" for what, count in sorted(Steps.counts.items())))
    print(f"invariants were broken with the seeds {failed}" if failed else "no invariant was broken")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
