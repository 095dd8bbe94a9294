"""Traces and recordings: making, replaying and viewing them, beside the same writes without the test kit."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, redirect_stderr, redirect_stdout
from functools import partial
from pathlib import Path
from random import Random

from benchmarks.wide.group import LONE_WRITE, Group
from benchmarks.wide.use import VALUE, Baseline, Stopwatch, Use, expect, new_folder
from pyraft.io.requests.stored import tagged
from rafttest import run_trace
from rafttest.__main__ import main
from rafttest.record import RecordingNode

Script = Callable[[int], Sequence[str]]
Writes = Callable[[Group, int], None]


def _rafttest(*words: str, code: int = 0) -> Callable[[Path], None]:
    """Return a call of the command line for a file, without the start of a process."""

    def call(path: Path) -> None:
        with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
            expect(main([*words, str(path)]), code)

    return call


def _by_pytest(path: Path) -> None:
    expect(bool(run_trace(path)), True)


def _begin(nodes: int = 3, options: str = "") -> list[str]:
    voters = ",".join(str(id + 1) for id in range(nodes))
    return [f"add-nodes {nodes} voters=({voters}) index=2{options}", "campaign 1", "stabilize"]


def _steady(count: int, stabilize: str = "stabilize") -> list[str]:
    return _begin() + [line for number in range(count) for line in (f"propose 1 w{number}", stabilize)]


def _burst(count: int, options: str = "") -> list[str]:
    return [*_begin(options=options), *(f"propose 1 w{number}" for number in range(count)), "stabilize"]


def _with_trace(script: Script, call: Callable[[Path], None], size: int, has_outputs: bool = True) -> float:
    path = new_folder() / "trace.txt"
    path.write_text("".join(f"{line}\n----\n\n" for line in script(size)), encoding="utf-8")
    if has_outputs:
        _rafttest("replay", "--rewrite")(path)
    watch = Stopwatch()
    call(path)
    return watch.per(size)


def _record(writes: Writes, size: int, folder: Path | None = None) -> float:
    group = Group(first=lambda config: RecordingNode(config, folder or new_folder()))
    recorder = group.nodes[1]
    assert isinstance(recorder, RecordingNode)
    with closing(recorder):
        watch = Stopwatch()
        writes(group, size)
    return watch.per(size)


def _unrecorded(writes: Writes, size: int) -> float:
    group, watch = Group(), Stopwatch()
    writes(group, size)
    return watch.per(size)


def _with_recording(writes: Writes, call: Callable[[Path], None], size: int) -> float:
    _record(writes, size, folder := new_folder())
    watch = Stopwatch()
    call(folder)
    return watch.per(size)


def _at_once(data: bytes, group: Group, count: int) -> None:
    group.write(count, together=count, data=data)


def _without_quorum(group: Group, count: int) -> None:
    group.cut_off = {2, 3}
    group.write(count)


def _long_entries(group: Group, kib: int) -> None:
    group.write(8, data=Random(0).randbytes(kib * 128))


def uses() -> Iterator[Use]:
    """Yield the uses of traces, and then those of recordings."""
    replay, view = _rafttest("replay"), _rafttest("view", "-o", "page.html")
    for name, item, size, script, call in (
        ("replay", "write", 40, _steady, replay),
        ("run_trace", "write", 40, _steady, _by_pytest),
        ("replay without logs", "write", 40, partial(_steady, stabilize="stabilize log-level=NONE"), replay),
        ("replay with an absent node", "write", 150, partial(_steady, stabilize="stabilize 1 3"), replay),
        ("replay of a burst", "write", 150, _burst, replay),
        ("replay of a burst with pyraft's defaults", "write", 150, partial(_burst, options=" defaults=pyraft"), replay),
        ("replay of many nodes", "node", 7, _begin, replay),
        ("view", "write", 25, _steady, view),
        ("view of a burst", "write", 150, _burst, view),
    ):
        yield Use(f"trace: {name}", item, size, partial(_with_trace, script, call), LONE_WRITE)
    for name, call in (("a difference", _rafttest("replay", code=1)), ("rewrite", _rafttest("replay", "--rewrite"))):
        yield Use(f"trace: {name}", "write", 40, partial(_with_trace, _steady, call, has_outputs=False), LONE_WRITE)

    loads: list[tuple[str, str, int, Writes]] = [
        ("steady writes", "write", 200, Group.write),
        ("a burst", "write", 300, partial(_at_once, VALUE)),
        ("writes without a quorum", "write", 200, _without_quorum),
        (
            "commands of Requests",
            "write",
            200,
            lambda group, count: group.write(count, data=tagged(b"", b'[["a", 1]]')),
        ),
        ("long entries", "KiB", 200, _long_entries),
    ]
    large: Writes = partial(_at_once, VALUE * 8000)
    for name, item, size, writes in (*loads, ("a burst of 1 MB writes", "write", 4, large)):
        plain = Baseline("the same, unrecorded", partial(_unrecorded, writes))
        yield Use(f"record {name}", item, size, partial(_record, writes), plain)
    for name, item, size, writes in loads:
        live = Baseline("making the recording", partial(_record, writes))
        yield Use(f"replay a recording of {name}", item, size, partial(_with_recording, writes, replay), live)
        yield Use(f"view a recording of {name}", item, size, partial(_with_recording, writes, view), live)
