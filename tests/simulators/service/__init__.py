"""Tests the keys, tables, locks and jobs of `pyraft.service` under simulated faults.

This is `python -m tests.simulators.service`. Real nodes and clients run on the virtual cluster of `rafttest.service`.
One seed decides everything.

    run                 one seed from beginning to end
    options             what a seed decides
    invariants          what must hold, and the checker, which sees all processes
    deadlines           how late a key's expiry, a job's run or the release of a dead holder's lock may be
    cluster             the nodes and their network; joins, restores, and the check of each snapshot
    workload            the service in two versions, and what nodes and clients do with it
    transactions        what nodes and clients do with tables
    records             the values of the tables, and what each request of the log does to them
    serializability     the invariants of transactions
    faults              the injected faults
    failing_commands    a second cluster, whose commands fail
    long_transactions   a third cluster, with reports and expiry beside writers
    pages               that cluster's transactions, which read pages around their own writes
    write_races         a fourth cluster, in which another client writes between the steps of a reader or a writer
    thresholds          reduced size limits for pages, chunks, batches and windows
    checked_run         the trace and run loop, shared with `tests.simulators.deployment`
    node_faults         the node faults, shared with `tests.simulators.deployment`
"""
