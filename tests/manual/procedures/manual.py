"""The commands and the code of the manual's pages, and an operator who types them."""

from __future__ import annotations

import ast
import contextlib
import io
import re
import shlex
import shutil
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

from code_blocks import code_of

from pyraft.host import HostError, NotServedError
from pyraft.host.__main__ import main
from pyraft.host.log.offline import reading

DOCS = Path(__file__).parents[3] / "docs"

WRITES = {"execute", "executemany", "flush", "fsync", "ftruncate", "mkdir", "put", "pwrite", "pwritev", "rename"}
WRITES |= {"replace", "rmdir", "unlink", "write", "close"}
"""The functions of the system and of the databases after which a command may be killed."""


def commands(page, *titles):
    """Return the lines that the reader is to type: of a block with prompts, only those after a prompt."""
    typed = []
    for title in titles:
        lines = code_of(page, title).splitlines()
        typed += [line[2:] for line in lines if line.startswith("$ ")] or lines
    return typed


def fill(line, values):
    """Return the words of a command, with real values for those of the example. A list stands for several words."""
    words = shlex.split(line)
    assert values.keys() <= {*words}, f"the manual's command has changed: {line}"
    filled = (values.get(word, word) for word in words)
    return [str(part) for value in filled for part in (value if isinstance(value, list) else [value])]


async def execute(code, values=None, **names):
    """Run a block of Python; `values` has real text for that of the example."""
    values = values or {}
    assert all(example in code for example in values), f"the manual's code has changed: {code}"
    if values:
        code = re.sub("|".join(map(re.escape, values)), lambda found: values[found[0]], code)
    compiled = compile(code, "the manual", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    await eval(compiled, {"contextlib": contextlib, "HostError": HostError, "NotServedError": NotServedError, **names})


@dataclass
class Result:
    code: int
    text: str


def run(words):
    """Run a command of the manual in this process."""
    if words[:2] == ["cp", "-r"]:
        shutil.copytree(*words[2:])
        return Result(0, "")
    assert words[0] == "pyraft", words
    output = io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
        code = main(words[1:])
    return Result(code, output.getvalue())


def succeed(words):
    result = run(words)
    assert result.code == 0, f"{shlex.join(words)}: {result.text}"
    return result.text


def refuse(words, directory, reason):
    """Run a command that must refuse, and change no stored record."""
    before = records(directory)
    result = run(words)
    assert (result.code, reason in result.text) == (1, True), f"{shlex.join(words)}: {result.text}"
    assert records(directory) == before, f"{shlex.join(words)} has refused, and changed {directory}"


def records(directory):
    """Return all that a stopped node has stored."""
    with reading(directory) as view:
        logs = {group: view.load(group) for group in view.contents.logs}
        stored = {group: (log.snapshot(), entries_of(log)) for group, log in logs.items()}
    files = {path: path.read_bytes() for path in (directory / "snapshots").rglob("*") if path.is_file()}
    return view.contents, stored, files


def entries_of(log):
    first, end = log.first_index(), log.last_index() + 1
    return log.entries(first, end, 1 << 40) if first < end else []


def copy_now(directory, target):
    """Copy a directory that is in use: what a kill at this moment would leave."""
    shutil.rmtree(target, ignore_errors=True)
    while directory.exists():
        try:
            shutil.copytree(directory, target)
            return
        except shutil.Error:  # a thread of RocksDB has removed a file meanwhile
            shutil.rmtree(target)


def put_back(image, directory):
    shutil.rmtree(directory, ignore_errors=True)
    if image.exists():
        image.rename(directory)


def at_each_write(words, look: Callable[[int], None]):
    """Run a command, and call `look` after each call that may have written, with its number."""
    count = 0

    def profile(frame, event, function):
        nonlocal count
        if event == "c_return" and function.__name__ in WRITES and not isinstance(function.__self__, str | io.StringIO):
            count += 1
            look(count)

    sys.setprofile(profile)
    try:
        return run(words)
    finally:
        sys.setprofile(None)


def interrupt(words, directory, random: Random):
    """Run a command, and leave its directory as a kill at a drawn moment would have."""
    image, draw = directory.with_name("image"), Random(random.random())

    def look(count):
        if draw.randrange(count) == 0:  # in the end, each moment has had the same chance
            copy_now(directory, image)

    copy_now(directory, image)
    at_each_write(words, look)
    put_back(image, directory)
