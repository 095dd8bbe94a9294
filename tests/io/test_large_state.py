"""Real processes with an own loop keep their leader through large snapshots and the arrival of a member."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from waiting import blocking_until

from pyraft.processes import free_ports

STATE_MIB = 500


def last_report(path):
    lines = path.read_text().split("\n")[:-1]
    return json.loads(lines[-1]) if lines else {"leader": 0, "applied": 0, "snapshot": 0}


@pytest.mark.long
@pytest.mark.extended
def test_making_and_sending_500_mib_snapshots_causes_no_election(tmp_path):
    ports, processes = free_ports(4), {}

    def read_reports():
        return {id: last_report(tmp_path / f"{id}.out") for id in processes}

    def check():
        assert all(process.poll() is None for process in processes.values())

    def wait_for(holds):
        def matching_reports():
            reports = read_reports()
            return holds(reports) and reports

        return blocking_until(matching_reports, seconds=240, every=0.2, check=check, explain=read_reports)

    with ExitStack() as stack:
        for id in range(1, 5):
            command = [sys.executable, Path(__file__).with_name("large_node.py"), *map(str, [id, STATE_MIB, *ports])]
            output = stack.enter_context((tmp_path / f"{id}.out").open("w"))
            processes[id] = subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=output)
            stack.enter_context(processes[id])
            stack.callback(processes[id].kill)
        first = wait_for(lambda reports: all(reports[id]["applied"] > 10 for id in (1, 2, 3)))[1]
        before = wait_for(lambda reports: all(reports[id]["snapshot"] > 400 for id in (1, 2, 3)))[1]
        processes[first["leader"]].stdin.write(b"add\n")
        processes[first["leader"]].stdin.flush()
        joined = wait_for(lambda reports: reports[4]["applied"] > before["applied"])[4]
        last = wait_for(lambda reports: all(one["snapshot"] > joined["applied"] for one in reports.values()))
    print(last)
    assert {(one["term"], one["leader"], one["blocks"]) for one in last.values()} == {
        (first["term"], first["leader"], STATE_MIB)
    }
