"""The simulator's table of calls (`rafttest.host_sim.calls`) on real hosts: disks, sockets, TLS and threads.

machines    one application as each kind of state machine
nodes       one node: its directory, its ports, and the hosts that run on them one after the other
cluster     the nodes together, while they run: drawn calls, and the invariants at the end
blocking    the rows of `BlockingGroup`
offline     what an operator does to the stopped cluster
steps       the Hypothesis state machine
share       how much of the host these runs and the simulator execute
"""
