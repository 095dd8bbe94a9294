"""raftexample's settings, tokens and arguments as people save and type them."""

from pathlib import Path

import pytest

from examples.raftexample.ctl.arguments import parse as parse_ctl
from examples.raftexample.settings import parse
from pyraft.admin import Tokens

TOKEN = "0123456789abcdefghij"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))


def saved(text, encoding="utf-8"):
    file = Path("file")
    file.touch(0o600)
    file.write_text(text, encoding=encoding, newline="\r\n")
    return file


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_config_and_token_files_in_windows_encodings_are_read(encoding):
    saved('data-dir = "grün"\n\n', encoding)
    assert parse([], {"RAFTEXAMPLE_CONFIG": "~/file\r"}).data_dir == Path("grün")
    assert Tokens.read(saved(f"ann Read {TOKEN}\n\n", encoding)).caller(TOKEN).name == "ann"
    saved(f"{TOKEN}\n\n", encoding)
    assert parse_ctl(["--token-file", "~/file", "status"]).token_file == TOKEN


@pytest.mark.parametrize("form", ["{}\r", " {} ", '"{}"'])
def test_environment_values_tolerate_quotes_whitespace_and_case(form):
    clean = {
        "ID": "2",
        "CLUSTER": "127.0.0.1:1,127.0.0.1:2",
        "DATA_DIR": "data",
        "LISTEN": "127.0.0.1:2",
        "ADVERTISE": "127.0.0.1:2",
        "BIND": "::1",
        "CLIENT_URL": "http://a:1",
        "LOG": "segments",
        "INSECURE": "true",
    }
    typed = {**clean, "CLUSTER": "127.0.0.1:1, 127.0.0.1:2,", "BIND": "[::1]", "LOG": "Segments", "INSECURE": "True"}
    expected = parse([], {f"RAFTEXAMPLE_{name}": text for name, text in clean.items()})
    assert parse([], {f"RAFTEXAMPLE_{name}": form.format(text) for name, text in typed.items()}) == expected


def test_existing_dir_literally_named_tilde_and_trailing_space_in_cluster_name_are_kept_with_warnings(tmp_path, caplog):
    assert parse(["--data-dir=~/raft"], {}).data_dir == tmp_path / "raft"
    Path("~/raft/snapshots").mkdir(parents=True)
    settings = parse(["--data-dir=~/raft", "--cluster-name=ours \r"], {})
    assert (settings.data_dir, settings.cluster_name) == (Path("~/raft"), "ours ")
    assert len(caplog.records) == 2


@pytest.mark.parametrize(
    ("text", "encoding", "cause"),
    [
        ('data-dir = "grün"', "cp1252", "file, line 1: not UTF-8"),
        ("join = " + "[" * 5000, "utf-8", "file: nested more than"),
        ("[data-dir]\na = 1", "utf-8", "data-dir: expected a value"),
        ('cluster = "a:1,,b:2"', "utf-8", "an address is missing"),
        ('bind = "127.0.0.1:80"', "utf-8", "without a port"),
        ('"\\u001b[2J" = 1', "utf-8", r"no setting \x1b[2J"),
    ],
    ids=lambda value: value[:20],
)
def test_invalid_config_file_is_refused_with_an_error_naming_the_cause(capsys, text, encoding, cause):
    with pytest.raises(SystemExit):
        parse(["--config", str(saved(text, encoding))], {})
    assert cause in capsys.readouterr().err


def test_ctl_parses_comma_lists_and_rejects_bad_endpoints_and_token_files(capsys):
    options = parse_ctl(["--endpoints", "a:1, HTTPS://b:2/ \r", "replace", "2, 3", "4 = c:1, 5=d:1"])
    assert options.endpoints == ["http://a:1", "https://b:2"]
    assert (options.ids, options.joining) == ([2, 3], {4: "c:1", 5: "d:1"})
    for endpoints in ("a:1 b:2", "a:1;b:2", "ftp://a"):
        with pytest.raises(SystemExit):
            parse_ctl(["--endpoints", endpoints, "status"])
        assert "with commas between them" in capsys.readouterr().err
    with pytest.raises(SystemExit):
        parse_ctl(["--token-file", str(saved(f"ann read {TOKEN}\n")), "status"])
    said = capsys.readouterr().err
    assert "expected one token" in said
    assert TOKEN not in said
