"""The code in the guides runs, the modules that they name exist, and so do the files that they point to."""

from __future__ import annotations

import ast
import importlib.util
import inspect
import re
from collections.abc import Callable
from dataclasses import fields
from pathlib import Path
from random import Random
from typing import Any

import pytest
from virtual_time import run

import pyraft
from pyraft import Config, EncodeError, MemoryStorage, NullLogger
from pyraft.host import Host, HostOptions
from pyraft.processes import free_ports
from raftpb.codec import encode_message
from raftpb.enums import MSG_STORAGE_APPEND
from raftpb.message import LOCAL_APPEND_THREAD, Message
from rafttest.record import RecordingNode

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
BLOCK = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
AFTER_HOST = ("members.md", "threads.md")
"""Pages whose code goes on from that of host.md."""
HOST_PAGES = ("host.md", *AFTER_HOST)
TESTED_BY = re.compile(r"^<!-- tested by: (\S+) -->$", re.MULTILINE)
"""Marks a page whose code another test runs."""
CODE = [
    (path.name, number, text)
    for path in sorted(DOCS.glob("*.md"))
    if path.name not in (*HOST_PAGES, "service-parts.md", "tables.md") and not TESTED_BY.search(path.read_text())
    for number, text in enumerate(BLOCK.findall(path.read_text()))
]
FOLLOWED = ("first-service", "own-loop", "backup", "fastapi")
GUIDES = [*sorted((DOCS / "guide").glob("*.md")), *(DOCS / name for name in HOST_PAGES)]
PROGRAMS = [path for path in GUIDES if path.stem not in FOLLOWED and not TESTED_BY.search(path.read_text())]
"""Pages whose blocks are one program. Tests of their own follow those that are left out."""


def _whole_text(page: Path) -> str:
    return ((DOCS / "host.md").read_text() if page.name in AFTER_HOST else "") + page.read_text()


def _config() -> Config:
    return Config(id=1, storage=MemoryStorage(), random=Random(1), logger=NullLogger())


def _with_a_log(folder: Path) -> dict[str, Any]:
    """For a loop that ends before its first round; tests/project/test_readme.py runs it."""
    names = {name: getattr(pyraft, name) for name in ("Peer", "RawNode")}
    return {**names, "Config": lambda **_: _config(), "log": MemoryStorage(), "running": lambda: False}


def _with_a_config(folder: Path) -> dict[str, Any]:
    return {"config": _config()}


def _with_a_recording(folder: Path) -> dict[str, Any]:
    """Node 2's, long enough for nothing but its beginning."""
    node = RecordingNode(_config(), folder, clock=lambda: 0.0)
    node.tick()
    node.close()
    return {"Path": lambda _: next(folder.glob("*.rec"))}


PREPARE: dict[tuple[str, int], Callable[[Path], dict[str, Any]]] = {
    ("ready.md", 0): _with_a_log,
    ("recording.md", 0): _with_a_config,
    ("recording.md", 1): _with_a_recording,
}
"""The names that a block takes for given."""


@pytest.mark.long
@pytest.mark.parametrize(("name", "number", "text"), CODE, ids=[f"{name}-{number}" for name, number, _ in CODE])
def test_a_block_of_code_runs(
    name: str, number: int, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    prepare = PREPARE.get((name, number))
    given = {} if prepare is None else prepare(tmp_path)
    text = text.replace('Path("/var/lib/app/recording")', f"Path({str(tmp_path / 'recording')!r})")
    text = re.sub(r"^from pathlib import Path\n", "", text, flags=re.MULTILINE) if "Path" in given else text
    exec(compile(text, f"{name}, block {number}", "exec"), given)


@pytest.mark.slow
@pytest.mark.parametrize("path", PROGRAMS, ids=lambda path: path.stem)
def test_the_code_of_a_guide_is_one_program(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its blocks run one after the other, in one event loop, and at ports that are free."""
    monkeypatch.chdir(tmp_path)
    given: dict[str, Any] = {}
    ports = dict(zip(("9021", "9022"), free_ports(2), strict=True))

    async def program() -> None:
        page = re.sub(r"(?<=127\.0\.0\.1:)(9021|9022)\b", lambda found: str(ports[found[1]]), _whole_text(path))
        for number, text in enumerate(BLOCK.findall(page)):
            code = compile(text, f"{path.name}, block {number}", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            ended = eval(code, given)
            if inspect.iscoroutine(ended):
                await ended

    run(program())
    assert given, "a guide without code"


MISTYPED = [
    *(b"", b" ", b"5x", b"-", b"--1", b"1.5", b"\xff", "a b \N{SUPERSCRIPT TWO}".encode(), b"9" * 5000, b"a", b"a 5x"),
    *(b"a " + b"9" * 20, b"a \xff", b"5", b"[1]", b"[[], 1]", b'["a", "b"', b"[" * 100_000),
]
MACHINES = [
    (path.stem, one.name)
    for path in (ROOT / "README.md", *GUIDES)
    for text in BLOCK.findall(path.read_text())
    for one in ast.parse(text if "\nclass " in f"\n{text}" else "").body
    if isinstance(one, ast.ClassDef) and re.search(r"def (apply|apply_request|add)\(", ast.unparse(one))
    if path.stem != "first-service"  # its server checks the input, and test_first_service.py tries that
]


def _defined_in(page: Path) -> dict[str, Any]:
    """Run the imports and the classes of a page, and nothing else."""
    given: dict[str, Any] = {}
    for text in BLOCK.findall(_whole_text(page)):
        kept = [one for one in ast.parse(text).body if isinstance(one, ast.Import | ast.ImportFrom | ast.ClassDef)]
        exec(compile(ast.Module(list(kept), []), page.name, "exec"), given)
    return given


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "name"),
    [
        *MACHINES,
        ("examples.counter.server", "Counter"),
        ("examples.durable_state", "Accounts"),
        ("examples.durable_rocksdb", "Words"),
        ("examples.large_state", "Words"),
    ],
)
def test_a_state_machine_of_the_manual_survives_mistyped_requests(source: str, name: str, tmp_path: Path) -> None:
    if "rocksdb" in source:
        pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")
    if source.startswith("examples."):
        cls = getattr(importlib.import_module(source), name)
    else:
        cls = _defined_in(ROOT / "README.md" if source == "README" else next(DOCS.rglob(f"{source}.md")))[name]
    is_durable = hasattr(cls, "apply_request")
    machine = cls(tmp_path / "state") if is_durable else cls()
    options = HostOptions(
        cluster="typos", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=tmp_path / "data"
    )

    async def main() -> None:
        async with await Host.open(options) as host:
            group = await host.open_group("typos", machine)
            for request in MISTYPED:
                assert isinstance(await group.propose(request), bytes)
            assert await group.snapshot() > len(MISTYPED)

    try:
        run(main())
    finally:
        if is_durable:
            machine.close()


def test_the_table_of_knobs_is_that_of_config() -> None:
    """`docs/differences.md` has a row for each knob whose default is not the reference's, and for no other."""
    table = (DOCS / "differences.md").read_text().partition("| knob |")[2].partition("\n\n")[0]
    listed = set(re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE))
    storage = MemoryStorage()
    ours, theirs = Config(id=1, storage=storage), Config.reference_defaults(id=1, storage=storage)
    differing = {field.name for field in fields(Config) if getattr(ours, field.name) != getattr(theirs, field.name)}
    assert listed == differing - {"random", "logger"}


def test_local_messages_cannot_be_encoded() -> None:
    """As docs/transport.md says."""
    with pytest.raises(EncodeError):
        encode_message(Message(MSG_STORAGE_APPEND, LOCAL_APPEND_THREAD, 1))


def commands() -> list[str]:
    found = set()
    for path in [*DOCS.rglob("*.md"), ROOT / "README.md"]:
        found |= set(re.findall(r"\bpython -m ([a-z_.]+[a-z_])", path.read_text()))
    return sorted(found)


@pytest.mark.parametrize("module", commands())
def test_a_command_names_a_module_that_can_be_run(module: str) -> None:
    """A package has a `__main__`; another module does something when it is run."""
    spec = importlib.util.find_spec(module)
    assert spec is not None
    if spec.submodule_search_locations is not None:
        assert importlib.util.find_spec(f"{module}.__main__") is not None
    elif spec.origin is not None and spec.origin.endswith(".py"):
        assert '__name__ == "__main__"' in Path(spec.origin).read_text()


@pytest.mark.parametrize("path", sorted(DOCS.rglob("*.md")), ids=lambda path: path.stem)
@pytest.mark.checkout
def test_a_file_that_is_named_is_there(path: Path) -> None:
    """Names in backticks that look like paths from the project's root or below a package."""
    folders = [
        ROOT,
        ROOT / "pyraft",
        ROOT / "pyraft" / "core",
        ROOT / "pyraft" / "core" / "rules",
        ROOT / "pyraft" / "host",
        ROOT / "pyraft" / "service",
        path.parent,
        ROOT / "rafttest",
        ROOT / "rafttest" / "sim",
    ]
    named = set(re.findall(r"`([\w./-]+/[\w.-]+\.(?:py|md|toml|go))`", path.read_text()))
    missing = [name for name in sorted(named) if not any((folder / name).exists() for folder in folders)]
    assert [name for name in missing if not name.startswith(("/", "tla/"))] == []


def test_every_page_is_in_the_index_and_in_the_site():
    if not (ROOT / "mkdocs.yml").exists():
        pytest.skip("needs the checkout")
    pages = {path.relative_to(DOCS).as_posix() for path in DOCS.rglob("*.md") if not path.name[0].isdigit()}
    assert pages == set(re.findall(r": ([\w/-]+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE))
    assert pages - {"index.md"} == set(re.findall(r"\]\(([\w/-]+\.md)", (DOCS / "index.md").read_text()))
