"""What today's code breaks on purpose in programs of the newest release.

The changelog needs an upgrade step for each row. A row that breaks nothing fails, so a release empties these lists.
"""

from dataclasses import dataclass

API: dict[str, str] = {
    "examples.raftexample.store.Store.is_new": "public object was removed",
    "pyraft.host.Host.announce": "public object was removed",
    "pyraft.host.Host.announced": "public object was removed",
    "pyraft.host.Host.forget_peer": "public object was removed",
    "pyraft.host.Host.send": "public object was removed",
    "pyraft.host.Host.send_digest": "public object was removed",
    "pyraft.host.Host.set_peer": "public object was removed",
    "pyraft.host.Host.wake_group": "public object was removed",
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
        decode_hello differing_from directory_of disk_space errno_of has_log is_loopback is_of_disk kind_of
        needing_thread open_files_limit open_store outlive quorum_against refuse_traces remove remove_tree report_crash
        run_main split_frame to_thread
    """,
    "pyraft.processes": "LOOPBACK Process check_one_cluster is_port_free",
    "pyraft.user_input": """
        StrPath as_path decode_text escape_logs escape_record for_terminal parse_json parse_toml printable_lines quoted
        read_lines read_text typed_choice
    """,
}
"""By module, the names that have left its `__all__`. They must still be there, with their signatures."""

COMMANDS: dict[str, str] = {
    "-m pyraft.examples.raftexample --id 2 --cluster 127.0.0.1:9021,127.0.0.1:9022 --port 9122 --join": (
        "needs --go-compat: use --join 127.0.0.1:9021 --advertise 127.0.0.1:9022"
    ),
}
"""Python's arguments for each command that is refused though all its flags exist, and a part of the refusal."""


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


UPGRADE_STEPS: list[UpgradeStep] = []
