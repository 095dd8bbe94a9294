"""Writes new expected outputs into a trace file. Blocks that already match and all other text stay unchanged.

Only the lines that `comparison` compares are written. Log lines are omitted, so that rewording a log message does not
change the traces.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from rafttest.trace.comparison import significant_lines
from rafttest.trace.file import SEPARATOR, MalformedTraceError, Trace

_RETRY_SECONDS: Final = (0.02, 0.1, 0.3, 1.0)


def rewritten(trace: Trace, outputs: Mapping[int, str]) -> str:
    """Return the text of `trace` with new expected outputs. `outputs` is keyed by the command's line number.

    Raises MalformedTraceError if an output contains a separator line, which the format cannot represent.
    """
    lines: list[str] = []
    done = 0
    for directive in trace.directives:
        output = outputs.get(directive.line)
        if output is not None:
            lines += trace.lines[done : directive.block.start]
            new = significant_lines(output)
            if SEPARATOR in new:
                detail = f"the output has a line of {SEPARATOR}, which cannot be written"
                raise MalformedTraceError(trace.path, directive.line, detail)
            lines += _block(new)
            old = significant_lines(directive.expected)
            if comments := [line for line in old if line.lstrip().startswith("#") and line not in new]:
                lines += ["", *comments]  # Keep comments that were parsed as output for lack of a blank line.
            done = directive.block.stop
    lines += trace.lines[done:]
    return "".join([line + "\n" for line in lines])


def _block(output: list[str]) -> list[str]:
    """Return `output` after a separator, or between double separators if a blank line would end the block early."""
    if all(line.strip() for line in output):
        return [SEPARATOR, *output]
    return [SEPARATOR, SEPARATOR, *output, SEPARATOR, SEPARATOR]


def replace_file(path: str | os.PathLike[str], text: str) -> None:
    """Atomically replace the contents of an existing file with `text`."""
    target = Path(path).resolve()
    descriptor, name = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
    try:
        with open(descriptor, "w", encoding="utf-8", newline="\n") as file:
            file.write(text)
        if sys.platform != "win32":  # There the only mode is read-only, and such a file could not be deleted below.
            shutil.copymode(target, name)
        _with_retries(os.replace, name, target)
    except BaseException:
        _with_retries(os.unlink, name)
        raise


def _with_retries(change: Callable[..., object], *paths: str | Path) -> None:
    """Rename or delete. On Windows, that fails for a moment while a virus scanner has the file open."""
    for seconds in _RETRY_SECONDS if sys.platform == "win32" else ():
        with suppress(PermissionError):
            change(*paths)
            return
        time.sleep(seconds)
    change(*paths)
