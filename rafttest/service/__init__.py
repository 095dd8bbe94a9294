"""Test a `pyraft.service.Service`: real nodes on a virtual clock, network and disk, in one thread.

    async def test_failover(raft_cluster):         # the pytest fixture; elsewhere: run(main()), start_cluster(app)
        nodes = await raft_cluster(app)
        await nodes[1].call(Shop.add, "tea", 3)
        (await nodes.leader()).kill()
        assert await nodes.client().call(Shop.count, "tea") == 3

Waiting takes no real time, and the same test takes the same course each time.
"""

from rafttest.determinism import DeterminismError
from rafttest.service.cluster import Cluster, ClusterNode, run, start_cluster

__all__ = ["Cluster", "ClusterNode", "DeterminismError", "run", "start_cluster"]
