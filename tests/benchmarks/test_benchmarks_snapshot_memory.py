"""The benchmark of a snapshot's memory."""

import re
import subprocess
import sys

import pytest


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_benchmark_reports_plausible_memory_for_the_state_and_a_snapshot_install():
    command = [sys.executable, "-m", "benchmarks.snapshot_memory", "--part", "0.02"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    rows = re.findall(r": (\d+) MiB; making adds -?\d+, installing (\d+)", done.stdout)
    assert len(rows) == 3, done.stderr
    assert all(3 <= int(mib) <= 50 for row in rows for mib in row)
