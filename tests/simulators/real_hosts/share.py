"""Measure the share of the statements in the functions of `pyraft/host` that drawn runs execute:
`python -m tests.simulators.real_hosts.share`.

It runs `rafttest sim-host`, the simulators of the service and of deployments, and `tests.simulators.real_hosts` under
coverage.py, and no other test. Statements that run at import do not count. The exit code is 1 if an invariant is
broken, or if the share is below the target.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[3]
TARGET = 0.85


def measure(command, scratch):
    """Run a module; return its exit code, and the statements in functions that it has executed and missed."""
    coverage, data = [sys.executable, "-m", "coverage"], ["--rcfile=/dev/null", f"--data-file={scratch / 'data'}"]
    print(f"python -m {' '.join(command)}", flush=True)
    run = [*coverage, "run", *data, "--source=pyraft/host", "-m", *command]
    code = subprocess.run(run, cwd=ROOT, check=False).returncode
    subprocess.run([*coverage, "json", *data, "-q", "-o", scratch / "report"], cwd=ROOT, check=True)
    files = json.loads((scratch / "report").read_text())["files"]
    functions = [(path, one) for path, file in files.items() for name, one in file["functions"].items() if name]
    executed, missed = (
        {(path, line) for path, one in functions for line in one[kind]} for kind in ("executed_lines", "missing_lines")
    )
    return code, executed, missed


def print_missed(missed, most):
    by_file = {}
    for path, line in sorted(missed):
        by_file.setdefault(path, []).append(line)
    for path, lines in sorted(by_file.items(), key=lambda item: -len(item[1]))[:most]:
        print(f"{len(lines):4} missed in {path}: {' '.join(map(str, lines))}")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.real_hosts.share", description=__doc__)
    parser.add_argument("--runs", type=int, default=100, help="seeds of the simulator, from 1 (%(default)s)")
    parser.add_argument("--minutes", default="10", help="on real hosts, from seed 1 (%(default)s)")
    parser.add_argument("--missed", type=int, default=0, metavar="N", help="print the missed lines of N files")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        sim_code, simulated, missed = measure(["rafttest", "sim-host", "--runs", str(options.runs)], Path(scratch))
        for module in ("tests.simulators.service", "tests.simulators.deployment"):
            code, more, _ = measure([module, "--runs", str(options.runs // 5)], Path(scratch))
            sim_code, simulated, missed = sim_code or code, simulated | more, missed - more
        real_code, real, _ = measure(
            ["tests.simulators.real_hosts", "--seed=1", "--minutes", options.minutes], Path(scratch)
        )
    count, both = len(simulated | missed), simulated | real
    print_missed(missed - real, options.missed)
    print(
        f"of {count} statements in functions: simulated {len(simulated) / count:.1%}, real hosts "
        f"{len(real) / count:.1%}, together {len(both) / count:.1%} (target {TARGET:.0%})"
    )
    return 1 if sim_code or real_code or len(both) < TARGET * count else 0


if __name__ == "__main__":
    sys.exit(main())
