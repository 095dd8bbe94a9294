"""A recovered store may renew a lease that has lost its keys. `Cluster` notices that."""

import shutil

import pytest
from store_cluster import StoreCluster
from waiting import blocking_until

from examples.raftexample.blocking import BlockingCluster
from pyraft.blocks import LockLostError
from pyraft.host.recovery import recover


@pytest.mark.long
@pytest.mark.parametrize("groups", [None, ["store"]], ids=["new cluster id", "new founding"])
def test_registration_returns_and_a_lock_is_lost_after_a_recovery(tmp_path, groups):
    """The survivor is an old copy of node 1. It has the lease of the registration, and lacks its key."""
    data, survivor = tmp_path / "node-1", tmp_path / "survivor"
    with StoreCluster(tmp_path, 2) as cluster, BlockingCluster(cluster.url(1)) as store:

        def restart(meanwhile):
            cluster.stop(1)
            meanwhile()
            cluster.restart(1)

        def go_back():
            cluster.stop(2)
            shutil.rmtree(data)
            survivor.rename(data)
            recover(data, groups=groups)

        def lead():
            with store.lock("boss", ttl=600) as lock:
                restart(go_back)
                blocking_until(lambda: not lock.is_held)

        with store.register("web/1", "here", ttl=12):
            store.delete("web/1")
            restart(lambda: shutil.copytree(data, survivor))
            with pytest.raises(LockLostError):
                lead()
            assert blocking_until(lambda: store.get("web/1")).value == b"here"
