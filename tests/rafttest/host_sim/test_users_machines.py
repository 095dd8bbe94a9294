"""The host simulator finds the mistakes of a user's state machine, and lists what it has not compared."""

import re
from types import SimpleNamespace

import pytest

from rafttest.__main__ import main
from rafttest.host_sim import Application, Ledger, run

pytestmark = pytest.mark.long


class Account:
    def __init__(self):
        self.balance = 0

    def apply(self, requests):
        return [self.add(int(request.data)) for request in requests]

    def add(self, amount):
        if self.balance + amount < 0:
            return b"refused"
        self.balance += amount
        return b"done"

    def capture(self):
        data = b"%d" % self.balance
        return lambda: data

    def install(self, data):
        self.balance = int(data.decode())


class WithDigest(Account):
    def digest(self):
        return b"%d" % self.balance


class EncodesAView(WithDigest):
    def capture(self):
        data = bytearray(b"%d" % self.balance)
        return lambda: memoryview(data)


class MakesNoCopy(Account):
    encodes_while_applying = True

    def capture(self):
        return lambda: b"%d" % self.balance


class InstallsNothing(Account):
    def install(self, data):
        pass


class AlsoInstallsFiles(WithDigest):
    def install_files(self, reader):
        raise AssertionError("the simulator gives bytes")


class Bank(Application):
    def __init__(self, machine=Account):
        self.machine = machine

    def make_machine(self):
        return self.machine()

    def make_request(self, random, number):
        return b"%d" % random.randint(-100, 100)


@pytest.mark.parametrize("machine", [MakesNoCopy, InstallsNothing])
@pytest.mark.parametrize("seed", [1, 3, 7])
def test_faulty_snapshot_code_is_detected_even_if_the_state_machine_has_no_digest_method(machine, seed):
    assert run(seed, application=Bank(machine)).violation.invariant in ("H1", "H4")


def test_difference_between_members_is_reported_with_the_rule_that_the_replay_finds_broken():
    violation = run(1, application=Bank(InstallsNothing)).violation
    assert re.match(r"H1: node \d applies .*; group main: the replay differs .* must restore all", str(violation))


def test_durable_state_machines_are_closed_during_the_run_and_never_used_afterwards():
    made, counts = [], []

    class Durable:
        is_open = True
        saved = save = sync = install_files = lambda *_: b""

        def __init__(self):
            made.append(self)
            counts.append(sum(one.is_open for one in made))

        def apply(self, requests):
            assert self.is_open
            return [b""] * len(requests)

        def capture(self):
            return SimpleNamespace(write=lambda writer: None, close=lambda: None)

        def close(self):
            self.is_open = False

    assert run(3, application=Bank(Durable)).violation is None
    assert max(counts) < len(made) / 2
    assert not any(one.is_open for one in made)


@pytest.mark.parametrize("machine", [WithDigest, EncodesAView])
def test_bug_free_state_machine_passes_a_simulation_with_no_check_skipped(machine):
    result = run(1, application=Bank(machine))
    assert (result.violation, result.unchecked) == (None, [])
    assert result.counts["snapshots that were encoded late"]


@pytest.mark.parametrize(("machine", "named"), [(Account, "digest()"), (AlsoInstallsFiles, "install_files()")])
def test_simulator_reports_a_skipped_check_if_digest_is_undefined_or_install_files_was_never_called(machine, named):
    result = run(1, application=Bank(machine))
    assert result
    assert [named in sentence for sentence in result.unchecked] == [True]


def test_simulator_reports_skipping_replay_in_another_process_for_a_class_defined_in_a_function():
    class Local(Bank):
        pass

    (sentence,) = run(1, application=Local(WithDigest)).unchecked
    assert "top of a file" in sentence


def test_simulator_reports_linearizability_as_unchecked_if_the_check_exceeds_its_step_limit(monkeypatch):
    monkeypatch.setattr(Ledger, "budget", 1)
    (sentence,) = run(1).unchecked
    assert "no verdict" in sentence


def test_sim_host_prints_skipped_checks_for_new_and_stored_results(tmp_path, capsys):
    line = ["sim-host", "--machine", f"{__name__}:Bank", "--runs", "2", "--until", "20"]
    line += ["--results", str(tmp_path / "seeds.jsonl")]
    for _ in range(2):
        assert main(line) == 0
        assert "unchecked in 2 of 2 seeds, first in seed 1: Account has no digest()" in capsys.readouterr().out


@pytest.mark.parametrize("command", ["sim", "sim-host"])
def test_simulator_prints_coverage_counters_to_a_terminal_only_with_the_counts_flag(command, capsys, monkeypatch):
    def lines(*more):
        assert main([command, "--seed", "1", "--until", "20", *more]) == 0
        return capsys.readouterr().out.splitlines()[:-1]

    piped = lines()
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert lines("--counts") == piped
    assert lines() == piped[-2:]
