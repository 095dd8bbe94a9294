"""Permission checks for files with secrets, and the reloading of token files."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest
from real_hosts import cluster, run

from pyraft.admin import AdminClient, RefusedError, TokenFile, serve_admin
from pyraft.net.pem_files import read_pem
from pyraft.util.secret_files import check_secret, read_secret, write_secret

OLD, NEW = "old-0123456789abcdef", "new-0123456789abcdef"


def warnings(caplog):
    return [one.getMessage() for one in caplog.records if one.levelname == "WARNING"]


@pytest.mark.parametrize("use", [read_secret, check_secret])
@pytest.mark.parametrize(
    ("mode", "is_read_only", "outcome"),
    [
        (0o600, False, "used"),
        (0o400, False, "used"),
        (0o644, False, "warned"),
        (0o620, False, "warned"),
        (0o666, False, "refused"),
        pytest.param(0o644, True, "used", id="Kubernetes"),
        pytest.param(0o777, True, "used", id="Compose on Windows"),
        pytest.param(0o440, True, "used", id="systemd"),
    ],
)
def test_permissions_decide_whether_a_secret_file_is_used_warned_about_or_refused(
    tmp_path, monkeypatch, caplog, use, mode, is_read_only, outcome
):
    path = tmp_path / "token"
    write_secret(path, OLD.encode())
    path.chmod(mode)
    if is_read_only:
        monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    if outcome == "refused":
        with pytest.raises(ValueError, match="chmod 600"):
            use(path)
    else:
        assert use(path) == use(str(path)) == (OLD if use is read_secret else None)
    assert ["chmod 600" in line for line in warnings(caplog)] == [True] * (outcome == "warned")


def test_a_world_writable_secret_file_raises_an_error_that_suggests_a_shell_quoted_chmod_command(tmp_path):
    path = tmp_path / "Ann's token"
    path.touch()
    path.chmod(0o666)
    with pytest.raises(ValueError, match="chmod") as caught:
        read_secret(path)
    assert shlex.split(str(caught.value).rpartition(": ")[2]) == ["chmod", "600", str(path)]


def test_a_token_file_is_reread_after_a_kubernetes_symlink_swap(tmp_path):
    def mount(token):
        (tmp_path / token).mkdir()
        (tmp_path / token / "token").write_text(f"{token}\n")
        (tmp_path / token / "token").chmod(0o644)
        (tmp_path / "..new").symlink_to(token)
        (tmp_path / "..new").replace(tmp_path / "..data")

    async def scenario():
        mount(OLD)
        path = tmp_path / "token"
        path.symlink_to("..data/token")
        async with cluster(tmp_path / "nodes", "main", size=1) as nodes:
            with pytest.raises(ValueError, match="token and token_file are both given"):
                await serve_admin(nodes.hosts[1], "127.0.0.1:0", token=OLD, token_file=path)
            async with (
                await serve_admin(nodes.hosts[1], "127.0.0.1:0", token_file=path) as server,
                AdminClient(server.address, token=OLD) as old,
                AdminClient(server.address, token=NEW) as new,
            ):
                await old.snapshot()
                mount(NEW)
                await new.snapshot()
                with pytest.raises(RefusedError, match="not known here"):
                    await old.snapshot()

    run(scenario())


@pytest.mark.parametrize("line", ["{}", "me admin {}"])
@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda path: path.unlink(), id="deleted"),
        pytest.param(lambda path: path.write_text(""), id="emptied"),
        pytest.param(lambda path: path.write_text("short"), id="no token"),
        pytest.param(lambda path: path.write_bytes(b"\xff\x00\xfe"), id="no text"),
        pytest.param(lambda path: path.chmod(0o666), id="open to all"),
    ],
)
def test_no_token_is_accepted_while_the_token_file_is_unusable(tmp_path, caplog, line, damage):
    path = tmp_path / "token"
    write_secret(path, line.format(OLD).encode())
    tokens = TokenFile(path, is_single=line == "{}")
    assert tokens.caller(OLD)
    damage(path)
    assert [tokens.caller(token) for token in (OLD, OLD, "")] == [None] * 3
    (said,) = warnings(caplog)
    assert "no token counts" in said
    assert str(path) in said
    with pytest.raises((OSError, ValueError), match=path.name):
        TokenFile(path, is_single=line == "{}")
    path.unlink(missing_ok=True)
    write_secret(path, line.format(NEW).encode())
    assert (tokens.caller(OLD), bool(tokens.caller(NEW))) == (None, True)


def test_a_malformed_line_in_a_token_file_neither_keeps_a_revoked_token_nor_disables_valid_tokens(tmp_path, caplog):
    path = tmp_path / "tokens"
    write_secret(path, f"gone admin {OLD}\nkept read {NEW}\n".encode())
    tokens = TokenFile(path)
    path.write_text(f"kept read {NEW}\nadded admn x{NEW}\n")
    assert (tokens.caller(OLD), tokens.caller(NEW).name) == (None, "kept")
    (said,) = warnings(caplog)
    assert "line 2" in said
    assert NEW not in said


def test_a_token_read_from_a_pipe_stays_valid_after_the_pipe_closes():
    reading, writing = os.pipe()
    os.write(writing, OLD.encode())
    os.close(writing)
    tokens = TokenFile(Path(f"/dev/fd/{reading}"), is_single=True)
    os.close(reading)
    assert tokens.caller(OLD)


@pytest.mark.parametrize("read", [read_secret, TokenFile, lambda path: read_pem(path, "PRIVATE KEY")])
def test_a_secret_token_or_key_file_over_16_mib_is_refused(tmp_path, read):
    write_secret(tmp_path / "huge", b"")
    os.truncate(tmp_path / "huge", (16 << 20) + 1)
    with pytest.raises(ValueError, match=r"huge.*at most 16 MiB"):
        read(tmp_path / "huge")


def test_permission_warnings_use_the_logger_of_their_module(tmp_path, caplog):
    write_secret(tmp_path / "token", OLD.encode())
    (tmp_path / "token").chmod(0o644)
    read_secret(tmp_path / "token")
    assert [record.name for record in caplog.records] == ["pyraft.util.secret_files"]
