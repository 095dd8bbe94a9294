"""The simulators that test pyraft itself. Only `directed` and `checker` contain public API.

    core         the Raft core under random faults: `rafttest sim`
    directed     the core under a schedule that a test writes out
    leases       an exhaustive search for a broken lease: `rafttest lease-search`
    service      keys, tables, locks and jobs: `rafttest sim-host --parts`
    deployment   replicas and their operator: `rafttest sim-host --replicas`

To simulate your own code, use `rafttest.loop_sim`, `rafttest.host_sim` or `rafttest.service`.
"""
