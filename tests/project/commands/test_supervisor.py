"""`pyraft.processes`, with programs that stand in for nodes."""

import asyncio
import io
import socket
import subprocess
import sys

import pytest
from waiting import blocking_until

from pyraft.processes import Child, NodeDiedError, Supervisor, free_ports


def shell(text, log=None, **more):
    return Child(["sh", "-c", text], log, **more)


def wait_for_line(cluster, id, line):
    blocking_until(lambda: cluster.tail(id, 1).strip() == line, every=0.005, explain=lambda: cluster.tail(id))


def test_leaving_the_with_block_kills_running_paused_and_restarted_node_processes(tmp_path):
    text = "echo $WORD; exec sleep 600"
    nodes = {id: shell(text, tmp_path / "new" / f"{id}.log", environment={"WORD": "up"}) for id in (1, 2, 3)}
    with Supervisor(nodes) as cluster:
        cluster.start_all()
        wait_for_line(cluster, 1, "up")
        cluster.kill(1)
        cluster.pause(2)
        assert cluster.running() == [3]
        with pytest.raises(ValueError, match="node 1 is not running"):
            cluster.stop(1)
        with pytest.raises(ValueError, match="node 3 is running already"):
            cluster.start(3)
        cluster.start(1)
        wait_for_line(cluster, 1, "up")
        assert nodes[1].log.read_text().splitlines().count("up") == 2
        cluster.check()
        processes = [cluster.process(id) for id in nodes]
    assert [process.poll() for process in processes] == [-9] * 3


def test_supervisor_check_raises_with_the_exit_code_and_log_of_a_node_that_exited_unexpectedly(tmp_path):
    with Supervisor({7: shell("echo no disk >&2; exit 3", tmp_path / "log")}) as cluster:
        cluster.start(7)
        cluster.process(7).wait()
        with pytest.raises(NodeDiedError, match=r"(?s)node 7 .* exit code 3.*\n    no disk$"):
            cluster.check()
        cluster.expect_end(7)
        cluster.check()
        assert cluster.wait(7) == 3


def test_a_node_that_ignores_sigterm_is_killed(tmp_path):
    with Supervisor(
        {id: shell("trap '' TERM; echo up; exec sleep 600", tmp_path / str(id)) for id in (1, 2)}
    ) as cluster:
        cluster.start_all()
        for id in (1, 2):
            wait_for_line(cluster, id, "up")
        with pytest.raises(subprocess.TimeoutExpired):
            cluster.stop(1, 0.01)
        assert not cluster.stop_all(0.01)
        assert cluster.running() == []


def test_stop_all_lets_running_and_paused_nodes_exit_in_good_order(tmp_path):
    text = "trap 'exit 0' TERM; echo up; while :; do sleep 0.01; done"
    with Supervisor({id: shell(text, tmp_path / str(id)) for id in (1, 2, 3)}) as cluster:
        cluster.start_all()
        for id in (1, 2, 3):
            wait_for_line(cluster, id, "up")
        cluster.pause(2)
        cluster.pause(3)
        assert cluster.stop_all()


@pytest.mark.parametrize(("code", "status"), [(0, 0), (4, 1)])
def test_run_prints_the_nodes_output_and_returns_when_the_last_node_exits(code, status, capsys):
    cluster = Supervisor({1: shell("echo one >&2"), 2: shell(f"exit {code}")})
    assert asyncio.run(cluster.run(asyncio.Event().wait)) == status
    lines = sorted(capsys.readouterr().out.splitlines())
    assert lines == ["1 | one", "node 1 has ended with exit code 0", f"node 2 has ended with exit code {code}"]


def test_run_stops_the_nodes_if_its_callback_raises(capsys):
    async def fail():
        raise LookupError

    with pytest.raises(LookupError):
        asyncio.run(Supervisor({1: shell("exec sleep 600")}).run(fail))
    assert capsys.readouterr().out == "node 1 has ended with exit code -15\n"


def test_free_ports_are_consecutive_and_not_given_twice():
    rows = [free_ports(3) for _ in range(200)]
    assert all(row == [row[0], row[0] + 1, row[0] + 2] for row in rows)
    assert len({port for row in rows for port in row}) == 600


@pytest.mark.skipif(sys.platform != "linux", reason="other systems cannot reserve a port")
def test_port_reserved_for_a_node_stays_bound_until_that_node_is_removed_from_the_supervisor():
    with Supervisor({1: Child()}) as cluster, socket.socket() as other:
        address = ("127.0.0.1", cluster.nodes[1].reserve_port())
        socket.create_server(address).close()
        with pytest.raises(OSError, match="in use"):
            other.bind(address)
        (reservation,) = cluster.nodes[1].reserved
        cluster.forget(1)
        assert reservation.fileno() == -1  # A second bind could lose the freed port to another process.


def exit_code_of_a_talkative_node():
    program = r"import sys; sys.stderr.buffer.write(b'\xc3\xa9\n\xff\n' + (b'x' * 9999 + b'\n') * 50)"
    with Supervisor({1: Child([sys.executable, "-c", program])}) as cluster:
        cluster.start(1)
        return cluster.wait(1, 60)


def test_node_output_is_escaped_only_if_stdout_cannot_encode_it(monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(file := io.BytesIO(), encoding="cp1252"))
    assert exit_code_of_a_talkative_node() == 0
    assert file.getvalue().splitlines()[:2] == [b"1 | \xe9", rb"1 | \ufffd"]


def test_node_runs_to_completion_when_the_supervisors_stdout_is_closed(monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.StringIO())
    sys.stdout.close()
    assert exit_code_of_a_talkative_node() == 0
