"""What today's code breaks on purpose in programs of the newest release.

The changelog needs an upgrade step for each row. A row that breaks nothing fails, so a release empties these lists.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

API: dict[str, str] = {
    "examples.own_loop.pending.UnavailableError": "removed",
    "examples.raftexample ctl restore": "command removed",
    "pyraft.host.CapturedDict(added)": "parameter was added as required",
    "pyraft.host.Host.announce": "public object was removed",
    "pyraft.host.Host.announced": "public object was removed",
    "pyraft.host.Host.forget_peer": "public object was removed",
    "pyraft.host.Host.send": "public object was removed",
    "pyraft.host.Host.send_digest": "public object was removed",
    "pyraft.host.Host.set_peer": "public object was removed",
    "pyraft.host.Host.wake_group": "public object was removed",
    "pyraft.host.HostOptions(data_dir)": "parameter default was changed",
    "pyraft.host.SqliteStateMachine.discard_unsaved": "public object was removed",
    "pyraft.host.durable_rocksdb.Pairs.discard_unsaved": "public object was removed",
    "pyraft.host.durable_rocksdb.RocksStateMachine.discard_unsaved": "public object was removed",
    "pyraft.io.SqliteStorage(create)": "parameter default was changed",
    "pyraft.io.SqliteStorage(strict)": "parameter default was changed",
    "pyraft.host.support.LATE_MILLISECONDS": "removed",
    "pyraft.host.support.needing_thread": "removed",
    "pyraft.service.BlockingTransaction.set(ttl)": "parameter default was changed",
    "pyraft.service.Table(strict)": "parameter was removed",
    "pyraft.service.Transaction(attempt)": "positional parameter was moved",
    "pyraft.service.Transaction(caller)": "parameter was removed",
    "pyraft.service.Transaction.set(ttl)": "parameter default was changed",
    "rafttest lease-search": "command removed",
    "rafttest mixed": "command removed",
    "rafttest sim-host --parts": "flag removed",
    "rafttest sim-host --replicas": "flag removed",
    "rafttest.host_sim.run.run_slow": "removed",
    "rafttest.loop_sim.UncheckedSyncsWarning": "removed",
    "rafttest.loop_sim.run.UncheckedSyncsWarning": "removed",
    "rafttest.loop_sim.run.reported_run": "removed",
    "rafttest.record.Input.run": "public object was removed",
}
"""The place and the kind of each break that `api.py` finds, as it prints them."""

UNEXPORTED: dict[str, str] = {
    "pyraft.admin": """
        Claimant HttpConnection check_secret describe_members is_loopback join_address read_secret write_secret
    """,
    "pyraft.host.backup": "SetWriter save_archive",
    "pyraft.host.conversion": "CONVERSION_FILE CONVERTED first_members is_converted write_groups",
    "pyraft.host.support": """
        FailedRequestError HELLO_BYTES Kind LATE_MILLISECONDS Lane MAX_ANSWER_BYTES QuietLog TcpServer abort crc32
        decode_hello differing_from directory_of disk_space errno_of has_log is_of_disk kind_of
        needing_thread open_files_limit open_store outlive quorum_against refuse_traces remove remove_tree report_crash
        run_main split_frame to_thread
    """,
    "pyraft.processes": "LOOPBACK Process check_one_cluster is_port_free",
    "pyraft.user_input": """
        StrPath as_path decode_text escape_logs escape_record for_terminal parse_json parse_toml printable_lines quoted
        read_lines read_text typed_choice
    """,
    "rafttest.loop_sim": "UncheckedSyncsWarning",
}
"""By module, the names that have left its `__all__`. Unless `API` has them too, they must still be there, unchanged."""

COMMANDS: dict[str, str] = {
    "-m pyraft.examples.raftexample --id 2 --cluster 127.0.0.1:9021,127.0.0.1:9022 --port 9122 --join": (
        "needs --go-compat: use --join 127.0.0.1:9021 --advertise 127.0.0.1:9022"
    ),
    "-m pyraft.examples.own_loop --id 1 --cluster http://127.0.0.1:9021 --port 9121": "Pass --first-start",
    "-m pyraft.examples.own_loop --id 2 --cluster http://127.0.0.1:9021,http://127.0.0.1:9022 --port 9122 --join": (
        "Pass --first-start"
    ),
}
"""Python's arguments for each command that is refused though all its flags exist, and a part of the refusal."""


class Edit(NamedTuple):
    page: str
    old: str
    new: str


@dataclass(frozen=True)
class UpgradeStep:
    """A program of the release that fails at once, and works once `old` is replaced by `new`.

    All tests of the manual run the program with the replacement, and one runs it without.
    """

    page: str
    """A page of the release's manual, or one of its files to copy, such as `examples/grpc_node.py`."""
    old: str
    new: str
    message: str
    """A part of what the program prints as it fails."""
    command: str = ""
    """The shell command that fails, in a folder with the files that the page shows, or with the file at its own path.
    Without it, the page's first row of `manual_programs.PROGRAMS` that has `old` is run.
    """
    saved: dict[str, int] = field(default_factory=dict)
    """The page's blocks of Python without a title that `command` needs as files."""
    more: tuple[Edit, ...] = ()
    """The rest of the same step: in callers, in command lines, and on pages that quote the program."""

    def edits(self):
        return [Edit(self.page, self.old, self.new), *self.more]


_MISSING = "is missing or empty"
_NO_DATA_DIR = "HostOptions needs data_dir"
_BY_FLAG = '"--first-start" in sys.argv'
_DURABLE = ('SqliteStorage(f"node-{id}.db")', f'SqliteStorage(f"node-{{id}}.db", create={_BY_FLAG})')
_COUNTER = ('SqliteStorage("raft.db")', 'SqliteStorage("raft.db", create=first_start)')
_EVENT_LOOPS, _TUTORIAL = "docs/event-loops.md", "docs/guide/own-loop.md"
_SIMULATOR = "docs/reference/loop-simulator.md"
_OWN_LOOP, _SHORT_NODE, _ON_SQLITE = "examples/own_loop", "examples/maelstrom_node.py", "examples/sqlite_storage.py"
_INIT = '{"src": "c1", "dest": "n1", "body": {"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": ["n1"]}}'

UPGRADE_STEPS: list[UpgradeStep] = [
    UpgradeStep("docs/security.md", "    tls=secret,\n", "    tls=secret,\n    data_dir=None,\n", _NO_DATA_DIR),
    UpgradeStep("docs/host/members.md", "node=2,", "node=2, data_dir=None,", _NO_DATA_DIR, "python grow.py"),
    UpgradeStep("docs/host/state-machines.md", "node=1,", "node=1, data_dir=None,", _NO_DATA_DIR, "python visits.py"),
    *(
        UpgradeStep(f"docs/service/{page}.md", ", strict=True)", ")", "keyword argument 'strict'", f"python {program}")
        for page, program in (("tables", "data.py"), ("changing-a-model", "model.py"), ("fastapi", "data.py"))
    ),
    UpgradeStep(
        "docs/short-loops.md",
        *_DURABLE,
        _MISSING,
        "python durable.py 1",
        more=(Edit("README.md", *_DURABLE), Edit("docs/index.md", *_DURABLE)),
    ),
    UpgradeStep("docs/ready.md", 'SqliteStorage("node-1.db")', 'SqliteStorage("node-1.db", create=True)', _MISSING),
    UpgradeStep("docs/storage.md", 'SqliteStorage("node-1.db")', 'SqliteStorage("node-1.db", create=True)', _MISSING),
    UpgradeStep(
        "docs/storage.md",
        'SqliteStorage(directory / "raft.db")',
        'SqliteStorage(directory / "raft.db", create=not (directory / "raft.db").exists())',
        _MISSING,
        """python -c 'import opener, rafttest.storage as s; s.check_crashes(opener.open_storage, states=1)'""",
        saved={"opener.py": 2},
    ),
    UpgradeStep(
        _TUTORIAL,
        'SqliteStorage("single.db")',
        f'SqliteStorage("single.db", create={_BY_FLAG})',
        _MISSING,
        "python on_disk.py color red",
    ),
    UpgradeStep(
        _EVENT_LOOPS,
        'Path(f"data-{self._id}"))',
        f'Path(f"data-{{self._id}}"), first_start={_BY_FLAG})',
        "first_start=True",
        """bash -c 'cp -r "$CHECKOUT/examples/own_loop" own_loop && exec python server.py 1 8201'""",
        more=(
            Edit(_EVENT_LOOPS, "import asyncio\nimport threading\n", "import asyncio\nimport sys\nimport threading\n"),
            Edit(_EVENT_LOOPS, "python server.py 1 8201", "python server.py 1 8201 --first-start"),
            Edit(_EVENT_LOOPS, "python server.py 2 8202", "python server.py 2 8202 --first-start"),
            Edit(_EVENT_LOOPS, "python with_trio.py 3", "python with_trio.py 3 --first-start"),
        ),
    ),
    UpgradeStep(
        _EVENT_LOOPS,
        "from own_loop.pending import UnavailableError",
        "from pyraft.io import NotServedError",
        "No module named 'own_loop.pending'",
        """bash -c 'cp -r "$CHECKOUT/examples/own_loop" own_loop && exec python with_trio.py 3'""",
        more=(Edit(_EVENT_LOOPS, "suppress(UnavailableError)", "suppress(NotServedError)"),),
    ),
    UpgradeStep(
        _EVENT_LOOPS,
        'def main():\n    with SqliteStorage("threaded.db")',
        f'import sys\n\n\ndef main():\n    with SqliteStorage("threaded.db", create={_BY_FLAG})',
        _MISSING,
        "python threaded.py",
        more=(Edit(_EVENT_LOOPS, "$ python threaded.py\n[1,", "$ python threaded.py --first-start\n[1,"),),
    ),
    UpgradeStep(
        _SIMULATOR,
        *_COUNTER,
        _MISSING,
        "pytest -q test_counter.py",
        more=(
            Edit(_SIMULATOR, "def __init__(self, id, members):", "def __init__(self, id, members, first_start):"),
            Edit(_SIMULATOR, "Counter(place.id, place.peers)", "Counter(place.id, place.peers, place.is_first_start)"),
            Edit("docs/guide/simulating-your-loop.md", *_COUNTER),
        ),
    ),
    UpgradeStep(
        f"{_OWN_LOOP}/startup.py",
        'SqliteStorage(directory / "raft.db", ',
        'SqliteStorage(directory / "raft.db", create=first_start, ',
        _MISSING,
        "env -C examples python -m own_loop --cluster http://127.0.0.1:9021 --port 9121",
        more=(
            Edit(f"{_OWN_LOOP}/startup.py", "join: bool = False,", "first_start: bool = False, join: bool = False,"),
            Edit(f"{_OWN_LOOP}/test_simulation.py", "join=place", "first_start=place.is_first_start, join=place"),
            Edit(
                f"{_OWN_LOOP}/__main__.py",
                'add("--join"',
                'add("--first-start", action="store_true")\n    add("--join"',
            ),
            Edit(f"{_OWN_LOOP}/__main__.py", '{"join"', '{"first_start": flags.first_start, "join"'),
        ),
    ),
    UpgradeStep(
        _SHORT_NODE,
        "strict=True)",
        f"create=not sys.argv[1:] or {_BY_FLAG})",
        _MISSING,
        f"python {_SHORT_NODE} <<< '{_INIT}'",
        more=(
            Edit(
                _SHORT_NODE,
                'sys.argv[2:] or sys.argv[-1].startswith("-")',
                'sys.argv[2:] not in ([], ["--first-start"])',
            ),
        ),
    ),
    UpgradeStep(
        _ON_SQLITE,
        "SqliteStorage(path, strict=True)",
        "SqliteStorage(path, create=first_start)",
        _MISSING,
        f"python {_ON_SQLITE}",
        more=(
            Edit(_ON_SQLITE, "*commands: bytes)", "*commands: bytes, first_start: bool = False)"),
            Edit(_ON_SQLITE, 'b"the", b"log")', 'b"the", b"log", first_start=True)'),
        ),
    ),
]
