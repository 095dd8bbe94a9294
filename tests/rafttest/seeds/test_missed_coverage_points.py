"""A long search prints the coverage points that it has missed, and fails only if it could have reached them all."""

import sys

import pytest

from rafttest.__main__ import main
from rafttest.cli import sim, sim_host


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
        ("sim-host --parts", 1),
        ("sim-host --parts --without crash", 0),
    ],
)
def test_missed_point_is_printed_on_a_terminal_and_fails_only_a_full_search(command, code, monkeypatch, capsys):
    for module, corpus in (sim, "CORPUS"), (sim_host, "HOST_CORPUS"):
        monkeypatch.setattr(module, corpus, ())
        monkeypatch.setattr(module, "_ENOUGH", 1)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert main([*command.split(), "--minutes", "10", "--runs", "1", "--until", "2"]) == code
    printed = capsys.readouterr().out
    assert "not seen: " in printed
    assert "; 0 violations; " in printed
