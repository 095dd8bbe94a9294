"""The checks after a run blame no correct application, and an upgrade hides no fault of the version before it."""

import json
import os
import sys
import tempfile
from dataclasses import replace

import pytest

from pyraft.host import Request, SqliteStateMachine, Versions
from rafttest.host_sim import Application, draw, run

pytestmark = pytest.mark.slow


class Total:
    def __init__(self):
        self.total = 0

    def apply(self, requests):
        return [self.apply_one(request.data) for request in requests]

    def apply_one(self, data):
        self.total += int(data)
        return b"%d" % self.total

    def capture(self):
        state = json.dumps(vars(self)).encode()
        return lambda: state

    def install(self, data):
        vars(self).update(json.loads(data))


class OldCode(Total):
    versions, version = Versions(newest=1), 1

    def apply_one(self, data):
        if (version := self.versions.requested(data)) is None:
            return super().apply_one(data)
        self.version = version
        return b""


class NewCode(OldCode):
    versions = Versions(newest=2)


class Alternating(Application):
    def __init__(self, *kinds):
        self.kinds, self.made = kinds, 0

    def make_machine(self):
        self.made += 1
        return self.kinds[self.made % len(self.kinds)]()

    def make_request(self, random, number):
        return b"%d" % random.randrange(100)


def simulate(application, seed=5):
    return run(seed, application=application, options=replace(draw(seed), seconds=2.5))


@pytest.mark.parametrize("kinds", [(OldCode, NewCode), (NewCode, OldCode), (Total, OldCode), (Total, NewCode)])
def test_nodes_may_run_different_code_as_in_a_rolling_deploy(kinds):
    assert simulate(Alternating(*kinds)).violation is None


class DependsOnTheHashSeedUntilItsUpgrade(NewCode):
    count = 0

    def apply_one(self, data):
        self.count += 1
        reply = super().apply_one(data)
        return b"%d" % hash("late") if self.version == 1 and self.count == self.faulty_request else reply


class LateFault(Alternating):
    faulty_request = 0

    def make_machine(self):
        machine = DependsOnTheHashSeedUntilItsUpgrade()
        machine.faulty_request = self.faulty_request
        return machine


def test_fault_of_the_first_version_is_found_in_the_second_half_of_a_run():
    application = LateFault()
    result = simulate(application)
    assert result.violation is None
    application.faulty_request = result.counts["requests acknowledged"] - 1
    assert "the order of a set" in simulate(application).violation.detail


class ExitsAtARepeatedIndex(Total):
    index = 0

    def apply(self, requests):
        if requests[0].index <= self.index:
            sys.exit("an entry was applied twice")
        self.index = requests[-1].index
        return super().apply(requests)

    def capture(self):
        encode = super().capture()
        return lambda: os.urandom(8) + encode()

    def install(self, data):
        super().install(data[8:])


def test_exit_at_a_request_that_only_the_checks_repeat_is_a_sentence():
    result = simulate(Alternating(ExitsAtARepeatedIndex))
    assert result.violation is None
    assert "Restored snapshots were not examined, because of the error SystemExit." in result.unchecked


class SqliteWithSnapshotsOfBytes(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS last (id PRIMARY KEY, data)"

    def apply_request(self, connection, request):
        connection.execute("REPLACE INTO last VALUES (1, ?)", (request.data,))
        return b""

    def last(self):
        return b"".join(data for (data,) in self.connection.execute("SELECT data FROM last"))

    def capture(self):
        data = self.last()
        return lambda: data

    def install(self, data):
        self.apply([Request(1, 1, data)])


@pytest.mark.long
def test_judge_may_read_every_sqlite_state_machine_that_has_snapshots_of_bytes(tmp_path):
    made = []

    class Judging(Alternating):
        def make_machine(self):
            made.append(SqliteWithSnapshotsOfBytes(tempfile.mkdtemp(dir=tmp_path)))
            return made[-1]

        def judge(self, calls):
            return f"read {len([machine.last() for machine in made])}"

    try:
        assert simulate(Judging()).violation.detail.endswith(f"read {len(made)}")
    finally:
        for machine in made:
            machine.close()
