"""How the example's process starts and ends. `Processes` checks that none prints a traceback."""

import asyncio
import shutil
import signal
import socket
import sys
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import pytest
from own_loop_processes import SOURCE, Processes
from waiting import SECONDS, blocking_until

from examples.own_loop.__main__ import parse_flags, serve
from pyraft.processes import free_ports


@pytest.mark.parametrize(
    "flag",
    [
        *("--id=0", "--id=2", "--id=x", "--port=0", "--port=65536", "--host=", "--snapshot-entries=-1"),
        *("--cluster=", "--cluster=127.0.0.1", "--cluster=https://127.0.0.1:1", "--cluster=a..b:1"),
        *("--client-url=store.test", "--client-url=http://["),
        "--cluster=127.0.0.1:1,http://127.0.0.1:1/",
    ],
)
def test_invalid_flag_exits_2_and_is_named_in_the_error(flag, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["own_loop", flag])
    with pytest.raises(SystemExit, match=r"^2$"):
        parse_flags()
    assert flag.partition("=")[0] in capsys.readouterr().err.splitlines()[-1]


@pytest.mark.parametrize(
    "flag", ["--host=0.0.0.0", "--host=::", "--host=store.test", "--cluster=0.0.0.0:1", "--cluster=[::]:1,127.0.0.1:2"]
)
def test_address_beyond_loopback_is_refused_in_one_line_unless_insecure(flag, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["own_loop", flag])
    with pytest.raises(SystemExit, match=r"^2$"):
        parse_flags()
    (line,) = capsys.readouterr().err.splitlines()
    assert f"in {flag.partition('=')[0]}, or add --insecure" in line
    sys.argv.append("--insecure")
    assert parse_flags().insecure


@pytest.mark.parametrize("flag", ["--host=::1", "--host=localhost", "--host=127.0.0.2", "--cluster=[::1]:1"])
def test_loopback_address_needs_no_flag(flag, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["own_loop", flag])
    assert not parse_flags().insecure


@pytest.mark.slow
def test_insecure_reaches_the_transport_and_a_loopback_api_still_refuses_other_names(tmp_path, monkeypatch):
    monkeypatch.setattr("pyraft.net.open_ports.is_loopback", lambda _: False)  # No test opens a real port widely.
    peers, port = free_ports(2)
    flags = ["--insecure", "--first-start", f"--cluster=127.0.0.1:{peers}", f"--port={port}", f"--data-dir={tmp_path}"]
    monkeypatch.setattr(sys, "argv", ["own_loop", *flags])

    def status():
        with suppress(ConnectionError), closing(HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as client:
            client.request("GET", "/key", headers={"Host": "a.test"})
            return client.getresponse().status

    async def main():
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(serve(parse_flags()))
            assert await asyncio.to_thread(blocking_until, lambda: serving.done() or status()) == 421
            serving.cancel()

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("id", [1, 2], ids=["founder", "joiner"])
def test_node_without_a_log_exits_1_with_one_line_unless_its_first_start_is_stated(tmp_path, id):
    with Processes(tmp_path, 1) as nodes:
        nodes.spawn(id, first_start=False)
        assert nodes.exit_code(id) == 1
        (line,) = nodes.log(id).splitlines()
        assert f"{tmp_path / f'data-{id}' / 'raft.db'} is missing" in line
        assert "Pass --first-start" in line
        assert not (tmp_path / f"data-{id}").exists()


@pytest.mark.long
def test_restart_with_first_start_exits_1_with_one_line_and_changes_no_file(tmp_path):
    def files():
        return {path.name: path.read_bytes() for path in (tmp_path / "data-1").iterdir()}

    with Processes(tmp_path, 1) as nodes:
        nodes.start(1)
        assert nodes.request(1, "PUT", "/key", b"value")[0] == 204
        nodes.kill(1)
        before, log = files(), nodes.log(1)
        nodes.spawn(1, first_start=True)
        assert nodes.exit_code(1) == 1
        (line,) = nodes.log(1).removeprefix(log).splitlines()
        assert "Leave out --first-start" in line
        assert files() == before
        nodes.start(1)
        assert nodes.request(1, "GET", "/key") == (200, b"value")


@pytest.mark.slow
@pytest.mark.parametrize("ports", ["http_ports", "raft_ports"])
def test_port_in_use_exits_1_and_is_named_in_the_error(tmp_path, ports):
    with Processes(tmp_path, 1) as nodes:
        port = getattr(nodes, ports)[1]
        with socket.create_server(("127.0.0.1", port)):
            nodes.spawn(1)
            assert nodes.exit_code(1) == 1
        assert str(port) in nodes.log(1).splitlines()[-1]
        assert "in use" in nodes.log(1).splitlines()[-1]


@pytest.mark.long
def test_node_started_on_another_nodes_data_directory_exits_1(tmp_path):
    with Processes(tmp_path, 2) as nodes:
        nodes.start(1)
        nodes.spawn(2, "--data-dir", tmp_path / "data-1")
        assert nodes.exit_code(2) == 1
        assert "data-1" in nodes.log(2).splitlines()[-1]

        nodes.kill(1)
        nodes.spawn(2, "--data-dir", tmp_path / "data-1")
        assert nodes.exit_code(2) == 1
        assert "node 1 of group" in nodes.log(2).splitlines()[-1]


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_sigterm_or_sigint_makes_the_node_exit_0_without_logging_an_error(tmp_path, number):
    with Processes(tmp_path, 1) as nodes:
        nodes.start(1)
        nodes.running[1].send_signal(number)
        assert nodes.exit_code(1) == 0
        assert "ERROR" not in nodes.log(1)


@pytest.mark.long
def test_example_copied_under_another_package_name_serves_requests(tmp_path):
    shutil.copytree(SOURCE, tmp_path / "my_store")
    (tmp_path / "examples.py").write_text("raise ImportError('the copy must not need the original')")
    with Processes(tmp_path, 1) as nodes:
        nodes.start(1, module="my_store", cwd=tmp_path)
        assert nodes.request(1, "PUT", "/key", b"value") == (204, b"")
        assert nodes.request(1, "GET", "/key") == (200, b"value")


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--data-dir", "--record"])
def test_file_in_place_of_a_directory_exits_1_and_is_named_in_the_error(tmp_path, flag):
    (tmp_path / "a-file").touch()
    with Processes(tmp_path, 1) as nodes:
        nodes.spawn(1, flag, tmp_path / "a-file")
        assert nodes.exit_code(1) == 1
        assert "a-file" in nodes.log(1).splitlines()[-1]


@pytest.mark.slow
@pytest.mark.posix
def test_node_serves_more_idle_clients_than_its_inherited_limit_on_open_files_allows(tmp_path):
    (tmp_path / "limited.py").write_text(
        "from resource import RLIMIT_NOFILE, getrlimit, setrlimit\n"
        "import sys\n"
        f"sys.path.insert(0, {str(SOURCE.parents[1])!r})\n"
        "from examples.own_loop.__main__ import main\n"
        "setrlimit(RLIMIT_NOFILE, (64, getrlimit(RLIMIT_NOFILE)[1]))\n"
        "main()\n"
    )
    with Processes(tmp_path, 1) as nodes, ExitStack() as clients:
        nodes.start(1, module="limited", cwd=tmp_path)
        assert nodes.request(1, "PUT", "/key", b"value")[0] == 204
        for _ in range(80):
            client = clients.enter_context(closing(HTTPConnection("127.0.0.1", nodes.http_ports[1], timeout=20)))
            client.request("GET", "/key")
            assert client.getresponse().read() == b"value"
