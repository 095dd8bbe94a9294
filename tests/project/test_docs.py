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
ANY_BLOCK = re.compile(r'^```python(?: title="[^"]*")?\n(.*?)^```', re.MULTILINE | re.DOTALL)
ONE_PROGRAM = ("differences.md", "other-libraries.md")
"""Pages outside guide/ whose blocks continue each other."""
TESTED_BY = re.compile(r"^<!-- tested by: (\S+) -->$", re.MULTILINE)
"""Marks a page whose code another test runs."""
CODE = [
    (path.name, number, text)
    for path in sorted(DOCS.glob("*.md"))
    if path.name not in (*ONE_PROGRAM, "service-parts.md", "tables.md") and not TESTED_BY.search(path.read_text())
    for number, text in enumerate(BLOCK.findall(path.read_text()))
]
FOLLOWED = ("first-service", "own-loop", "backup", "fastapi")
GUIDES = [*sorted((DOCS / "guide").glob("*.md")), *(DOCS / name for name in ONE_PROGRAM)]
PROGRAMS = [path for path in GUIDES if path.stem not in FOLLOWED and not TESTED_BY.search(path.read_text())]
"""Pages whose blocks are one program. Tests of their own follow those that are left out."""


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
        page = re.sub(r"(?<=127\.0\.0\.1:)(9021|9022)\b", lambda found: str(ports[found[1]]), path.read_text())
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


def _statements(page: Path) -> list[ast.stmt]:
    """Return the top-level statements of the page's blocks, without excerpts that are indented."""
    blocks = [text for text in ANY_BLOCK.findall(page.read_text()) if not text.startswith(" ")]
    return [one for text in blocks for one in ast.parse(text).body]


def _machines_in(page: Path) -> list[str]:
    """Return the names of the page's state machines for a host, and of their subclasses."""
    names: list[str] = []
    for one in _statements(page):
        if isinstance(one, ast.ClassDef):
            applies = re.search(r"def (apply\(self, (?!entr|ready)|apply_request\()", ast.unparse(one))
            if applies or any(ast.unparse(base) in names for base in one.bases):
                names.append(one.name)
    return names


MACHINES = [
    (path.relative_to(ROOT).as_posix(), name)
    for path in (ROOT / "README.md", *sorted(DOCS.rglob("*.md")))
    for name in _machines_in(path)
    if (path.name, name) != ("upgrading.md", "Adapter")  # it only passes requests on
]


def _class_of(page: Path, name: str) -> Any:
    """Run the definition of a class and the definitions that it uses, and nothing else of the page."""
    definitions: list[tuple[set[str], ast.stmt]] = []
    for one in _statements(page):
        if isinstance(one, ast.ClassDef | ast.FunctionDef):
            definitions.append(({one.name}, one))
        elif isinstance(one, ast.Assign):
            definitions.append((set(filter(str.isupper, map(ast.unparse, one.targets))), one))
        elif isinstance(one, ast.Import | ast.ImportFrom):
            if f'title="{getattr(one, "module", "")}.py"' not in page.read_text():
                definitions.append(({alias.asname or alias.name.split(".")[0] for alias in one.names}, one))
    assert _machines_in(page).count(name) == 1, "two state machines of one name: only the last would be tested"
    needed = {name}
    kept: list[ast.stmt] = []
    while (found := [one for names, one in definitions if names & needed]) != kept:
        kept = found
        needed |= {node.id for one in kept for node in ast.walk(one) if isinstance(node, ast.Name)}
    if "RocksStateMachine" in needed:
        pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")
    given: dict[str, Any] = {}
    exec(compile(ast.Module(kept, []), page.name, "exec"), given)
    return given[name]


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
        cls = _class_of(ROOT / source, name)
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
