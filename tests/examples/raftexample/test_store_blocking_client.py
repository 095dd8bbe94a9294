"""`BlockingCluster` and `ctl lock`, with real nodes, threads, forks and signals."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException

import pytest
from code_blocks import ROOT
from plain_http import send
from store_cluster import StoreCluster
from waiting import blocking_until

from examples.raftexample.blocking import BlockingCluster
from examples.raftexample.client import Client, ConditionFailedError, UnavailableError
from examples.raftexample.cluster import Cluster
from examples.raftexample.ctl import main
from pyraft.blocks import LockLostError
from pyraft.processes import free_ports

pytestmark = pytest.mark.slow

WEB = """
import os
from flask import Flask
from examples.raftexample.blocking import BlockingCluster

web, store = Flask(__name__), BlockingCluster(os.environ["NODES"], 60)
store.put("ready", "")

@web.post("/")
def count():
    with store.lock("counting", ttl=60):
        number = int(store.get("count").value) + 1
        store.put("count", str(number))
    return str(number)
"""


@pytest.fixture
def url(tmp_path):
    with StoreCluster(tmp_path, 1) as cluster:
        yield cluster.url(cluster.leader())


@pytest.fixture
def store(url):
    with BlockingCluster(url) as store:
        yield store


def test_blocking_client_has_each_call_of_the_other():
    calls = {name for name in vars(Cluster) if not name.startswith("_")}
    assert {name for name in vars(BlockingCluster) if not name.startswith("_")} == {*calls, "close"}


def test_calls_iterators_and_blocks_work_until_the_client_is_closed(store, caplog):
    copies = store.follow("web/")
    assert next(copies) == (1, {})
    with store.register("web/1", "here"):
        assert next(copies) == (2, {b"web/1": b"here"})
    assert next(copies) == (3, {})
    assert next(store.watch(since=3)) == (3, {b"web/1": None})
    with store.lease(60) as lease, ThreadPoolExecutor() as pool:
        losing = pool.submit(lambda: (lease.wait_until_lost(), lease.is_held))
        assert (store.renew(lease.id), losing.done()) == (60, False)
        store.revoke(lease.id)
        assert losing.result() == (None, False)
    store.close()
    with pytest.raises(UnavailableError):
        store.get("a")
    assert "asynchronous generator" not in caplog.text


@pytest.mark.parametrize("end", [BlockingCluster.close, lambda store: store.delete("boss")], ids=["close", "delete"])
def test_block_that_has_lost_its_lock_raises_at_its_end(store, end, caplog):
    with pytest.raises(LockLostError), store.lock("boss"):
        end(store)
    assert "asynchronous generator" not in caplog.text


def test_error_of_a_block_is_kept_and_frees_the_lock(store):
    with pytest.raises(ConditionFailedError), store.lock("boss"), store.lock("boss", wait=0):
        pytest.fail("the lock is held twice")
    assert store.get("boss") is None


@pytest.mark.long
@pytest.mark.posix
@pytest.mark.parametrize("flags", ["--preload --threads 4", "-k gevent", "--preload -k gevent"])
def test_workers_of_gunicorn_count_under_one_lock_and_exit_without_closing_their_client(url, store, tmp_path, flags):
    pytest.importorskip("gunicorn")
    (tmp_path / "web.py").write_text(WEB)
    store.put("count", "0")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [sys.executable, "-m", "gunicorn", "-w2", "-b", address, "--no-control-socket", *flags.split(), "web:web"]
    command += ["--timeout", "600", "--graceful-timeout", "600"]
    variables = {"NODES": url.replace("127.0.0.1", "localhost"), "PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}

    def serves():
        with suppress(OSError, HTTPException):
            return send(f"http://{address}", "GET", "/")

    with (
        (tmp_path / "log").open("w") as log,
        subprocess.Popen(
            command, cwd=tmp_path, env=os.environ | variables, stderr=log, start_new_session=True
        ) as server,
    ):
        try:
            blocking_until(serves, seconds=120)
            with ThreadPoolExecutor(8) as pool:
                answers = list(pool.map(lambda _: send(f"http://{address}", "POST", "/", seconds=120), range(24)))
            server.terminate()
            server.wait(120)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
    assert sorted(int(body) for _, body in answers) == list(range(1, 25))
    assert (server.returncode, "Traceback" in (tmp_path / "log").read_text()) == (0, False)


LATE_PATCH = """
import os, sys
from examples.raftexample.blocking import BlockingCluster

store = BlockingCluster(sys.argv[1], 60, authority="certs/ca.pem")
if pid := os.fork():
    sys.exit(os.waitpid(pid, 0)[1] != 0)
from gevent import monkey
monkey.patch_all()
store.put("a", "encrypted")
"""


@pytest.mark.long
@pytest.mark.posix
def test_worker_that_gevent_patches_after_its_fork_reaches_a_store_with_a_private_ca(tmp_path):
    pytest.importorskip("gevent")
    certs = tmp_path / "certs"
    assert main(["certs", str(certs)]) == 0
    with StoreCluster(tmp_path, 1, f"--cert-file={certs}/node-1.pem", f"--key-file={certs}/node-1.key") as cluster:
        address = cluster.url(cluster.leader()).removeprefix("https://")
        variables = os.environ | {"PYTHONPATH": str(ROOT)}
        subprocess.run([sys.executable, "-c", LATE_PATCH, address], cwd=tmp_path, env=variables, check=True)
        assert cluster.nodes[1].store.get(b"a").value == b"encrypted"


@pytest.mark.parametrize(
    ("command", "status"),
    [
        ([sys.executable, "-c", "import os; exit(int(os.environ['LOCK_TOKEN']) + 5)"], 7),
        (["no such command"], 127),
        pytest.param(["/"], 126, marks=pytest.mark.posix),
    ],
)
def test_ctl_lock_returns_the_status_of_its_command_and_frees_the_lock(url, store, command, status):
    before = signal.getsignal(signal.SIGINT)
    assert main(["--endpoints", url, "lock", "job", "--", *command]) == status
    assert (store.get("job"), signal.getsignal(signal.SIGINT)) == (None, before)


def test_ctl_lock_runs_nothing_if_the_lock_stays_taken(url, store):
    with store.lock("job"):
        assert main(["--endpoints", url, "lock", "--wait", "0", "job", "--", "no such command"]) == 1


@pytest.mark.long
@pytest.mark.posix
@pytest.mark.parametrize(
    ("end", "status"),
    [
        pytest.param(lambda _, store: store.delete("job"), 4, id="lost"),
        pytest.param(lambda ctl, _: ctl.terminate(), 9, id="stopped"),
        pytest.param(lambda ctl, _: ctl.kill(), -9, id="killed"),
    ],
)
def test_no_child_of_a_command_outlives_ctl_lock(url, store, end, status):
    """The child inherits the output, so that pipe ends only with the child."""
    script = "trap 'exit 9' TERM; sleep 600 & echo begun; wait"
    command = [sys.executable, "-m", "examples.raftexample", "ctl", "--endpoints", url, "lock", "--ttl", "60", "job"]
    with subprocess.Popen([*command, "--", "sh", "-c", script], cwd=ROOT, stdout=subprocess.PIPE, text=True) as ctl:
        assert ctl.stdout.readline() == "begun\n"
        end(ctl, store)
        ctl.communicate(timeout=60)
    assert ctl.returncode == status


@pytest.mark.parametrize("is_busy", [False, True])
def test_scan_of_more_than_a_page_shows_one_revision_and_exports_only_a_busy_store(
    url, store, capsys, monkeypatch, is_busy
):
    async def page(*given, read=Client.page, **named):
        found = await read(*given, **named)
        store.delete("01/50")
        return found

    if is_busy:
        monkeypatch.setattr(Client, "page", page)
    else:
        monkeypatch.delattr(Client, "export_all")
    for part in range(11):
        store.transact({"do": [{"put": f"{part:02}/{number:02}", "value": "v" * 70} for number in range(100)]})
    assert main(["--endpoints", url, "scan", "--after", "00/00", "--limit", "1097"]) == 0
    rows = [row.split() for row in capsys.readouterr().out.splitlines()[1:]]
    places = [at for at in range(1, 1100) if not (is_busy and at == 150)][:1097]
    assert rows == [[str(2 + at // 100), f"{at // 100:02}/{at % 100:02}", "v" * 70] for at in places]


def test_applied_transaction_exits_with_0_although_the_locale_lacks_a_letter_of_its_answer(url, store):
    store.put("city", "東京")
    command = [sys.executable, "-m", "examples.raftexample", "ctl", "--endpoints", url, "txn"]
    document = '{"do": [{"get": "city"}, {"put": "seen", "value": ""}]}'
    output = subprocess.check_output([*command, document], cwd=ROOT, env=os.environ | {"PYTHONIOENCODING": "ascii"})
    assert output.splitlines()[1] == ("city = 東京".encode() if sys.platform == "win32" else rb"city = \u6771\u4eac")
