"""`pyraft secret` and `credential` keep others from reading the file that they print to."""

import os
import stat
from contextlib import redirect_stdout

import pytest

from pyraft.__main__ import main
from pyraft.host import Secret

pytestmark = pytest.mark.posix


def print_to(path, command):
    path.touch()
    path.chmod(0o664)
    with path.open("w") as file, redirect_stdout(file):
        return main([command])


@pytest.mark.parametrize(("command", "mode"), [("secret", 0o600), ("credential", 0o600), ("authority", 0o664)])
def test_output_file_becomes_private_unless_its_content_is_public(tmp_path, monkeypatch, command, mode):
    monkeypatch.setenv("PYRAFT_SECRET", Secret.generate())
    assert print_to(file := tmp_path / "out", command) == 0
    assert (stat.S_IMODE(file.stat().st_mode), bool(file.read_text())) == (mode, True)


def test_no_secret_is_printed_to_a_file_that_stays_open_to_others(tmp_path, monkeypatch, capsys):
    def refuse(*_):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "fchmod", refuse)
    assert (print_to(file := tmp_path / "out", "secret"), file.read_text()) == (1, "")
    assert "others may read the output file" in capsys.readouterr().err
