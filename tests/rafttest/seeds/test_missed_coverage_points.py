"""A long search prints the coverage points that it has missed, and fails only if it could have reached them all."""

import sys

import pytest

from rafttest.__main__ import main
from rafttest.cli import sim, sim_host
from tests.simulators.service import __main__ as service


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("sim", 1),
        ("sim --without partition", 0),
        ("sim --spares 0", 0),
        ("sim-host", 1),
        ("sim-host --machine rafttest.host_sim.application:Ledger", 0),
        ("sim-host --without crash", 0),
        ("service", 1),
        ("service --without crash", 0),
    ],
)
def test_missed_point_is_printed_on_a_terminal_and_fails_only_a_full_search(command, code, monkeypatch, capsys):
    for module, name in (sim, "_ENOUGH"), (sim_host, "_ENOUGH"), (service, "ENOUGH"):
        monkeypatch.setattr(module, name, 1)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    words = [*command.split(), "--minutes", "10", "--runs", "1", "--until", "2"]
    assert (service.main(words[1:]) if words[0] == "service" else main(words)) == code
    printed = capsys.readouterr().out
    assert "not seen: " in printed
    assert "; 0 violations; " in printed
