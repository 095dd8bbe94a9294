"""Runs from 0.9 on: `patroni_keys.py write|read FOLDER PORT PORT` prints the cluster as Patroni sees it, in JSON."""

import json
import sys

from patroni.postgresql.mpp import get_mpp

from examples.patroni.pyraft import PyRaft

action, folder, raft, clients = sys.argv[1:]
config = {"scope": "demo", "name": "a", "ttl": 3600, "retry_timeout": 60, "data_dir": folder, "tick_seconds": 0.01}
config |= {"node": 1, "founders": [f"1=127.0.0.1:{raft}"], "client_listen": f"127.0.0.1:{clients}"}
dcs = PyRaft(config, get_mpp({}))
with dcs.store:
    if action == "write":
        assert dcs.initialize(sysid="42")
        assert dcs.set_config_value('{"loop_wait": 5}')
        assert dcs.take_leader()
        assert dcs.touch_member({"state": "running"})
        assert dcs.update_leader(dcs.get_cluster(), 7, failsafe={"a": "url"})
        assert dcs.manual_failover("a", "b")
        assert dcs.write_sync_state("a", ["c"], 0)
        assert dcs.set_history_value('[[1, 2, "why"]]')
    cluster = dcs.get_cluster()
assert (cluster.initialize, cluster.config.data, cluster.leader.member.state) == ("42", {"loop_wait": 5}, "running")
assert (cluster.status.last_lsn, cluster.failsafe, cluster.failover.candidate) == (7, {"a": "url"}, "b")
assert (cluster.sync.sync_standby, cluster.history.lines) == ("c", [[1, 2, "why"]])
print(json.dumps(cluster))
