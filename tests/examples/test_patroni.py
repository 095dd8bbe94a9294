"""The store of examples/patroni, called as Patroni calls it, without PostgreSQL."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from patroni.dcs import Cluster, Leader
from patroni.exceptions import DCSError, PatroniFatalException
from patroni.file_perm import pg_perm
from patroni.postgresql.mpp import get_mpp
from waiting import blocking_until

from examples.patroni.pyraft import PyRaft
from pyraft.host import Secret
from pyraft.processes import free_ports
from pyraft.service import Node, NotServedError

pytestmark = pytest.mark.slow

os.umask(pg_perm.orig_umask)  # Importing Patroni has changed it, for all tests of this process.


@pytest.fixture
def start(tmp_path):
    raft, absent, clients = (f"127.0.0.1:{port}" for port in free_ports(3))
    shared = {"scope": "demo", "name": "a", "secret": Secret.generate(), "addresses": [clients], "node": 1}
    shared |= {"data_dir": str(tmp_path / "data"), "client_listen": clients, "tick_seconds": 0.01}

    def start(has_quorum=True, without=None, citus=None, **options):
        config = shared | {"founders": [f"1={raft}"] if has_quorum else [f"1={raft}", f"2={absent}"]} | options
        config.pop(without, None)
        dcs = PyRaft(config, get_mpp({"citus": citus} if citus else {}))
        stack.enter_context(dcs.store)
        return dcs

    with ExitStack() as stack:
        yield start


def test_patronictl_reads_and_deletes_its_clusters_keys_without_affecting_another_scope(start):
    a, ctl, other = start(), start(patronictl=True), start(patronictl=True, scope="demo2")
    assert not a.initialize(create_new=False)
    assert a.initialize()
    assert not ctl.initialize()
    assert a.initialize(create_new=False, sysid="42")
    assert a.take_leader()
    assert a.touch_member({"state": "running"})
    assert a.update_leader(a.get_cluster(), 7, failsafe={"a": "url"})
    assert a.set_history_value('[[1, 2, "why"]]')
    assert other.initialize()
    seen = ctl.get_cluster()
    assert (seen.initialize, seen.leader.member.state, seen.status.last_lsn) == ("42", "running", 7)
    assert (seen.failsafe, seen.history.lines) == ({"a": "url"}, [[1, 2, "why"]])
    assert ctl.delete_cluster()
    assert a.get_cluster().is_empty()
    assert other.get_cluster().initialize == ""
    assert other.cancel_initialization()
    assert other.get_cluster().initialize is None


def test_write_or_delete_with_an_outdated_version_is_refused(start):
    a = start()
    for key, write in {"config": a.set_config_value, "failover": a.set_failover_value}.items():
        assert write("{}")
        version = getattr(a.get_cluster(), key).version
        assert write("{}", version)
        assert not write("{}", version)
    old = a.write_sync_state("a", ["b"], 0)
    new = a.write_sync_state("a", ["c"], 0, old.version)
    assert a.write_sync_state("a", ["d"], 0, old.version) is None
    assert not a.delete_sync_state(old.version)
    assert a.get_cluster().sync == new
    assert a.delete_sync_state(new.version)
    assert a.get_cluster().sync.is_empty


def test_the_leader_key_has_one_holder_until_it_expires(start):
    a, b = start(), start(patronictl=True, name="b")
    assert a.acquire_leader_lock()
    assert a.acquire_leader_lock()
    cluster = b.get_cluster()
    assert not b.acquire_leader_lock()
    assert not b.update_leader(cluster, None)
    assert not b.delete_leader(cluster.leader)
    a.set_ttl(0.05)
    assert a.touch_member({})
    assert a.update_leader(cluster, None)
    blocking_until(lambda: b.get_cluster().is_empty())
    assert b.acquire_leader_lock()
    assert not a.update_leader(cluster, None)


def test_a_renewal_creates_an_expired_leader_key_again(start):
    a = start()
    assert a.acquire_leader_lock()
    cluster = a.get_cluster()
    a.set_ttl(0.05)
    assert a.update_leader(cluster, None)
    blocking_until(lambda: a.get_cluster().leader is None)
    a.set_ttl(30)
    assert a.update_leader(cluster, None)
    assert a.get_cluster().leader.name == "a"


def test_config_reload_wakes_the_next_watch_only_if_the_ttl_changed(start):
    a = start(ttl=20)
    for ttl, is_woken in (20, False), (60, True), (60, False):
        a.reload_config({"ttl": ttl, "loop_wait": 10, "retry_timeout": 5})
        assert a.watch(None, 0) == is_woken


def test_a_change_of_leader_wakes_patroni_and_a_renewal_does_not(start):
    a = start()
    assert a.acquire_leader_lock()
    assert a.watch(None, 10)
    cluster = a.get_cluster()
    assert a.update_leader(cluster, 1)
    assert not a.watch(cluster.leader.version, 0.2)
    assert a.delete_leader(cluster.leader)
    assert a.watch(cluster.leader.version, 10)


def test_dcs_calls_without_a_quorum_fail_within_the_retry_timeout_set_by_a_config_reload(start):
    led = Cluster(**Cluster.empty()._asdict() | {"leader": Leader("1", None, None)})
    calls = [
        (DCSError, "get_cluster"),
        (DCSError, "acquire_leader_lock"),
        (DCSError, "update_leader", led, 1),
        (False, "delete_leader", led.leader, 1),
        (False, "touch_member", {}),
        (None, "write_leader_optime", 1),
        (None, "write_failsafe", {"a": "url"}),
        *((False, f"set_{key}_value", "{}") for key in ("config", "failover", "history", "sync_state")),
        *((False, name) for name in ("take_leader", "initialize", "cancel_initialization")),
        *((False, name) for name in ("delete_sync_state", "delete_cluster")),
    ]

    def check(dcs, expected, name, *arguments):
        began = time.monotonic()
        try:
            outcome = getattr(dcs, name)(*arguments)
        except DCSError:
            outcome = DCSError
        assert outcome is expected, name
        assert 7 < time.monotonic() - began < 8, name

    stores = [start(has_quorum=False), start(patronictl=True)]
    for dcs in stores:
        dcs.reload_config({"ttl": 20, "loop_wait": 1, "retry_timeout": 8})
    with ThreadPoolExecutor(2 * len(calls)) as pool:
        for future in [pool.submit(check, dcs, *call) for dcs in stores for call in calls]:
            future.result()


def test_initialize_succeeds_when_retried_after_a_lost_reply(start, monkeypatch):
    async def lose_answer(node, function):
        monkeypatch.undo()
        await node.transact(function)
        raise NotServedError("the answer was lost", may_still_happen=True)

    a = start()
    monkeypatch.setattr(Node, "transact", lose_answer)
    assert a.initialize()


def test_after_a_write_times_out_further_writes_fail_until_the_next_get_cluster_call(start, monkeypatch):
    async def time_out(node, function):
        monkeypatch.undo()
        raise TimeoutError

    a = start()
    monkeypatch.setattr(Node, "transact", time_out)
    assert not a.set_history_value("[]")
    assert not a.write_sync_state("a", None, 0)
    assert not a.touch_member({})
    assert a.get_cluster().is_empty()
    assert a.touch_member({})


def test_failed_raft_node_raises_patroni_fatal_exception(start):
    async def fail(node):
        node.host.fail(OSError("the disk is full"))

    a = start()
    a.store.run(fail)
    with pytest.raises(PatroniFatalException, match="the disk is full"):
        a.get_cluster()


def test_patronictl_without_the_shared_secret_gets_dcs_error(start):
    start().get_cluster()
    with pytest.raises(DCSError):
        start(patronictl=True, without="secret", retry_timeout=0.3).get_cluster()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"secrets": "x"}, "secrets is not an option"),
        ({"secret": None}, "secret needs a value"),
        ({"secret": "short"}, "PYRAFT_SECRET"),
        ({"node": "one"}, "PYRAFT_NODE"),
        ({"without": "founders"}, "set founders or join"),
        ({"without": "addresses", "patronictl": True}, "patronictl needs addresses"),
        ({"citus": {"group": 0, "database": "citus"}}, "Citus"),
    ],
)
def test_a_bad_configuration_is_refused(start, options, message):
    with pytest.raises(PatroniFatalException, match=message):
        start(**options)
