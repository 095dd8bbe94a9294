"""raftexample's settings from flags, the environment and a file: precedence and validation."""

from __future__ import annotations

import json
import logging
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path

import pytest

from examples.raftexample.server import logs
from examples.raftexample.settings import Settings, parse


def refused(capsys: pytest.CaptureFixture[str], arguments: list[str], environment: dict[str, str] | None = None) -> str:
    """Return what is said of settings that make no sense."""
    with pytest.raises(SystemExit) as end:
        parse(arguments, environment or {})
    assert end.value.code == 2
    return capsys.readouterr().err


@pytest.mark.parametrize(
    ("flag", "variable", "key", "counts"),
    [
        ("5", "6", "7", 5),
        (None, "6", "7", 6),
        (None, None, "7", 7),
        (None, None, None, None),
    ],
    ids=["the command line", "the environment", "the file", "the default"],
)
def test_precedence_is_flag_then_environment_then_file_then_default(
    tmp_path: Path, flag: str | None, variable: str | None, key: str | None, counts: int | None
) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f"snapshot-count = {key}\n" if key else "")
    environment = {"RAFTEXAMPLE_CONFIG": str(file)} | ({"RAFTEXAMPLE_SNAPSHOT_COUNT": variable} if variable else {})
    assert parse(["--snapshot-count", flag] if flag else [], environment).snapshot_count == counts


def test_settings_are_validated_from_flags_environment_and_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An invalid value is given for a setting by flag, by environment variable and by config file in turn.

    Each error must name where the value came from, which proves that all three sources are read.
    """
    for field in fields(Settings):
        name = field.name.replace("_", "-")
        if field.metadata["read"].__name__ in ("typed_text", "typed_path", "name", "host", "listening_address"):
            continue  # any text is one
        (tmp_path / "node.toml").write_text(f'{name} = "?"\n')
        assert f"error: --{name}: " in refused(capsys, [f"--{name}=?"])
        variable = f"RAFTEXAMPLE_{field.name.upper()}"
        assert f"error: {variable}: " in refused(capsys, [], {variable: "?"})
        assert f"node.toml: {name}: " in refused(capsys, ["--config", str(tmp_path / "node.toml")])


def test_config_file_accepts_numbers_lists_and_booleans(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('id = 2\ncluster = ["127.0.0.1:1", "127.0.0.1:2"]\ngo-compat = true\ndata-dir = "/tmp/d"\n')
    settings = parse(["--config", str(file)], {})
    assert (settings.id, settings.cluster, settings.go_compat) == (2, {1: "127.0.0.1:1", 2: "127.0.0.1:2"}, True)
    assert settings.data_dir == Path("/tmp/d")
    assert not parse(["--config", str(file), "--go-compat=false"], {}).go_compat


@pytest.mark.parametrize(
    ("arguments", "variable", "line", "words"),
    [
        (["--snapshotcount", "5"], "", "", "there is no --snapshotcount; did you mean --snapshot-count?"),
        (["--zzz"], "", "", "there is no --zzz; --help names them all"),
        ([], "RAFTEXAMPLE_TICKMS", "", "RAFTEXAMPLE_TICKMS; did you mean RAFTEXAMPLE_TICK_MS?"),
        ([], "", "data_dir = 1", "there is no setting data_dir; did you mean data-dir?"),
        ([], "", "data-dir = ", "node.toml: not TOML: Invalid value"),
    ],
    ids=["flag", "flag like none", "variable", "key", "no TOML"],
)
def test_unknown_setting_is_refused_and_the_closest_name_suggested(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], arguments: list[str], variable: str, line: str, words: str
) -> None:
    (tmp_path / "node.toml").write_text(line)
    environment = {"RAFTEXAMPLE_CONFIG": str(tmp_path / "node.toml")} | ({variable: "1"} if variable else {})
    assert words in refused(capsys, arguments, environment)


def test_unrelated_environment_variables_are_ignored() -> None:
    assert parse([], {"RAFTEXAMPLE_ENDPOINTS": "http://127.0.0.1:9121", "HOME": "/"}).id == 1


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--id", "4", "--cluster", "a:1,b:1"], "--id 4 is not in --cluster, which names the nodes [1, 2]"),
        (["--id", "0"], "--id: expected a number from 1"),
        (["--cluster", "http://a:1,A:1"], "--cluster: a:1 is named twice"),
        (["--cluster", "1=a:1,1=b:1"], "another id for each node, got 1=b:1"),
        (["--cluster", "one=a:1"], "expected id=host:port"),
        (["--cluster", "a"], "expected an address host:port, got 'a'"),
        (["--cluster", "0.0.0.0:1"], "an address that other nodes can reach"),
        (["--join"], "--join: expected the address of any member of the running cluster"),
        (["--cluster", "http://a:1", "--join"], "--join: expected the address of any member"),
        (["--id", "3", "--cluster", "http://a:1,http://b:1", "--join"], "--id 3 is not in --cluster"),
        (["--cluster", "http://a:1", "--join", "b:1"], "give one of them"),
        (["--join", "b:1"], "--join needs --listen"),
        (["--join", "b", "--listen", "a:1"], "expected an address host:port"),
        (["--advertise", "a"], "expected an address host:port"),
        (["--port", "65536"], "--port: expected a number from 0 to 65535, got '65536'"),
        (["--max-clients", "0"], "--max-clients: expected a number from 1"),
        (["--snapshot-count", "0"], "--snapshot-count: expected a number from 1"),
        (["--tick-ms", "0"], "--tick-ms: expected a number from 1"),
        (["--lease", "maybe"], "--lease: expected one of off, promise, read, got 'maybe'"),
        (["--cert-file", "a"], "--cert-file, --key-file go together; --key-file is missing"),
        (["--peer-key-file", "a"], "--peer-cert-file is missing"),
        (["--stream-trusted-ca-file", "a"], "--stream-trusted-ca-file needs --cert-file"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_invalid_command_line_is_refused_with_the_reason(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert words in refused(capsys, arguments)


CLIENT_FILES = ["--cert-file", "c", "--key-file", "k"]
PEER_FILES = ["--peer-cert-file", "c", "--peer-key-file", "k", "--peer-trusted-ca-file", "a"]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--bind", "0.0.0.0"], "--bind 0.0.0.0 needs --cert-file, --key-file and --tokens-file"),
        (["--bind", "0.0.0.0", *CLIENT_FILES], "--tokens-file"),
        (["--bind", "0.0.0.0", "--tokens-file", "t"], "--cert-file"),
        (["--bind", "0.0.0.0", "--tokens-file", "t", *CLIENT_FILES], ""),
        (["--bind", "0.0.0.0", "--insecure"], ""),
        (["--bind", "::1"], ""),
        (["--bind", "localhost"], ""),
        (["--cluster", "10.0.0.1:1"], "the node port 10.0.0.1:1 is not on loopback and has no TLS"),
        (["--cluster", "node.example:1"], "the node port node.example:1 is not on loopback and has no TLS"),
        (["--listen", "0.0.0.0:1"], "the node port 0.0.0.0:1 is not on loopback and has no TLS"),
        (["--cluster", "10.0.0.1:1", *PEER_FILES], ""),
        (["--cluster", "10.0.0.1:1", "--insecure"], ""),
        (["--cluster", "10.0.0.1:1", "--listen", "[::1]:1"], ""),
        (["--stream-port", "1"], ""),
        (["--stream-port", "1", "--tokens-file", "t"], "--stream-port does not check tokens"),
        (["--stream-port", "1", "--tokens-file", "t", *CLIENT_FILES, "--stream-trusted-ca-file", "a"], ""),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_unauthenticated_port_must_be_loopback_unless_insecure_is_set(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    if words:
        assert words in refused(capsys, arguments)
    else:
        parse(arguments, {})


@pytest.mark.parametrize(
    ("arguments", "founders"),
    [
        ([], {1: "127.0.0.1:9021"}),
        (["--cluster", "http://a:1,http://b:2/"], {1: "a:1", 2: "b:2"}),
        (["--cluster", "7=a:1,1=http://B:2"], {7: "a:1", 1: "b:2"}),
        (["--id", "9", "--join", "http://a:1,b:2", "--listen", "http://c:3"], {}),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_initial_members_come_from_cluster_flag_and_are_empty_with_join(
    arguments: list[str], founders: dict[int, str]
) -> None:
    settings = parse([*arguments, "--insecure"], {})
    assert settings.cluster == founders
    assert settings.join == ([] if founders else ["a:1", "b:2"])


def test_default_client_url_uses_https_only_with_a_certificate() -> None:
    assert parse([], {}).client_url == "http://127.0.0.1:9121"
    assert parse([*CLIENT_FILES, "--bind", "::1"], {}).client_url == "https://[::1]:9121"


@pytest.mark.parametrize(
    ("said", "url"), [("https://store.example/", "https://store.example"), ("a:1", "http://a:1"), ("", "")]
)
def test_client_url_gains_a_scheme_and_loses_its_trailing_slash(said: str, url: str) -> None:
    """Clients append a key to a node's URL, so a trailing slash in `--client-url` would become part of each key."""
    assert parse(["--client-url", said], {}).client_url == url


@pytest.mark.long
def test_version_flag_prints_the_program_name_and_version() -> None:
    command = [sys.executable, "-m", "examples.raftexample", "--version"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout.startswith("raftexample 0.")


@pytest.fixture
def root_logger() -> Iterator[logging.Logger]:
    """The logger of everything, left as it was."""
    names = ("", "pyraft", "pyraft.host", "aiohttp.server")
    loggers = [logging.getLogger(name) for name in names]
    before = [(one, one.level, list(one.handlers), list(one.filters)) for one in loggers]
    yield loggers[0]
    for one, level, handlers, filters in before:
        one.setLevel(level)
        one.handlers, one.filters = handlers, filters


def test_json_log_format_writes_a_record_and_its_exception_as_one_json_line(
    root_logger: logging.Logger, capsys: pytest.CaptureFixture[str]
) -> None:
    root_logger.handlers = []  # those of pytest
    logs.begin("warning", "json", 3)
    logging.getLogger("pyraft.host").info("too little to say")
    try:
        raise OSError("gone")
    except OSError:
        logging.getLogger("raftexample").warning("a\n%s", "b", exc_info=True)
    (line,) = capsys.readouterr().err.splitlines()
    said = json.loads(line)
    assert (said["level"], said["node"], said["logger"], said["message"]) == ("warning", 3, "raftexample", "a\nb")
    assert "OSError: gone" in said["exception"]
    assert said["time"].endswith("+00:00")


@pytest.mark.parametrize(("level", "core"), [("debug", True), ("info", False)])
def test_core_debug_logging_is_enabled_only_at_debug_level(root_logger: logging.Logger, level: str, core: bool) -> None:
    root_logger.handlers = []
    logs.begin(level, "text", 1)
    assert logging.getLogger("pyraft").isEnabledFor(logging.DEBUG) == core
    assert logging.getLogger("pyraft.host").isEnabledFor(logging.INFO)
