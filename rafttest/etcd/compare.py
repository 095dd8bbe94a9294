"""Runs traces through etcd/raft (go.etcd.io/raft/v3), using a small Go driver program.

The program's source is in this directory. Building it needs Go and, the first time, a network to fetch the modules in
go.sum. Only this project's developers need Go: if Go or the source is missing, the comparison is skipped with a
message.

This module must know neither the trace format nor the comparison rules. The Go program implements them independently,
so that the two sides check each other.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from raftpb.errors import reduce_error

SOURCES: Final = Path(__file__).parent


class NoReferenceError(Exception):
    """The Go program is unavailable or has failed. `exit_code` is 0 if the comparison is merely skipped."""

    def __init__(self, text: str, exit_code: int) -> None:
        super().__init__(text)
        self.exit_code = exit_code

    __reduce__ = reduce_error


def build_reference(folder: str, *tags: str) -> str:
    """Build the Go program in `folder` with the given build tags, and return its path. Raises NoReferenceError."""
    go = shutil.which("go")
    if go is None:
        raise NoReferenceError("skipped: comparing with the reference needs Go, and there is no `go` on the path", 0)
    if not (SOURCES / "go.mod").is_file():
        raise NoReferenceError(
            "skipped: comparing with the reference needs its Go program, which only a source checkout has", 0
        )
    program = str(Path(folder) / "reference.exe")  # Windows needs the suffix; it is harmless elsewhere.
    options = ["-tags", ",".join(tags)] if tags else []
    if subprocess.run([go, "build", "-C", str(SOURCES), *options, "-o", program, "."], check=False).returncode != 0:
        raise NoReferenceError("the Go program that runs etcd/raft does not build", 2)
    return program


def compare(paths: Sequence[str], *, rewrite: bool = False) -> int:
    """Run trace files, or folders of them, through etcd/raft, and print each output that differs from the recorded one.

    With `rewrite`, write etcd/raft's outputs into the files instead. A trace then ends before any command that makes
    etcd/raft panic, compacts unapplied entries or sends a snapshot in term 0, because later output would be
    meaningless. The remaining commands are kept as comments.

    Return 0 if nothing differs or the comparison was skipped, 1 if something differs or etcd/raft panics, and 2 for an
    error in a file or in the Go program, or if there is no command to compare. With `rewrite`, differences and panics
    return 0.
    """
    with tempfile.TemporaryDirectory() as folder:
        try:
            program = build_reference(folder)
        except NoReferenceError as error:
            print(error)
            return error.exit_code
        options = ["-rewrite"] if rewrite else []
        return subprocess.run([program, *options, "--", *paths], check=False).returncode
