"""The results file of a campaign: one line of JSON for each finished seed, so that the campaign can be resumed."""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from pyraft import __version__
from pyraft.user_input import InputError, parse_json, read_lines
from rafttest.trace.rewrite import replace_file


@dataclass(frozen=True, slots=True)
class Kept:
    """One line of the results file. `command` and `commit` identify the simulator and the simulated code."""

    command: str
    commit: str
    seed: int
    arguments: str
    events: int
    trace_hash: str
    counts: dict[str, int]
    unchecked: Sequence[str]
    violation: str

    def line(self) -> str:
        names = [name for name in self.__slots__ if name != "unchecked" or self.unchecked]
        return json.dumps({name: getattr(self, name) for name in names}) + "\n"


def _is_cut_short(line: str) -> bool:
    """Return True if `line` is a truncated result. A complete result ends with its `violation` field."""
    start = '{"command": '
    return start.startswith(line[: len(start)]) and not re.search(r'"violation": ".*"\s*}\s*$', line)


class Results:
    """The optional file that stores one result per line, so that a campaign can be resumed."""

    def __init__(self, path: Path | None, command: str, commit: str) -> None:
        """Load the stored results for `command` and `commit`. Drop a truncated last line, so that its seed runs again.

        Raise InputError, without changing the file, if it contains anything other than results.
        """
        self.kept: dict[str, Kept] = {}
        """The stored results, keyed by each run's command-line arguments."""
        self._path = path
        if path is None or not path.exists():
            return
        lines = list(read_lines(path))
        if lines and _is_cut_short(lines[-1]):
            lines.pop()
        for number, line in enumerate(lines, start=1):
            found = parse_json(line, str(path), number) if line.strip() else {}
            try:
                if (found.get("command"), found.get("commit")) == (command, commit):
                    self.kept[found["arguments"]] = Kept(**{"unchecked": (), **found})
            except (AttributeError, KeyError, TypeError):
                raise InputError("expected the result of a seed", str(path), number) from None
        whole = "".join(f"{line}\n" for line in lines)
        if whole.encode() != path.read_bytes():
            replace_file(path, whole)

    def add(self, one: Kept) -> None:
        """Append a result to the file, if there is one."""
        if self._path is not None:
            with self._path.open("a", encoding="utf-8", newline="\n") as file:
                file.write(one.line())


def current_commit() -> str:
    """Return the git commit of these sources plus a hash of any uncommitted changes, or "unknown", and the release.

    An installed pyraft has no commit of its own, so only its release shows an upgrade.
    """

    def ask(*words: str) -> bytes:
        return subprocess.run(["git", *words], cwd=Path(__file__).parent, capture_output=True, check=True).stdout

    try:
        commit = ask("describe", "--always", "--dirty").decode().strip()
        if commit.endswith("-dirty"):
            commit += f"-{hashlib.blake2b(ask('diff', 'HEAD'), digest_size=4).hexdigest()}"
    except (OSError, subprocess.CalledProcessError):
        commit = "unknown"
    return f"{commit} of {__version__}"
