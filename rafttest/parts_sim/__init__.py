"""The keys, tables, locks and jobs of `pyraft.service` under simulated faults: `python -m rafttest sim-host --parts`.

Real nodes and clients run on the virtual cluster of `rafttest.service`. One seed decides everything.

    laws          what must hold, and the judge who sees all processes
    lateness      how late an expiry, a turn or the release of a dead holder may be
    cluster       the nodes and their network; joins, restores, and the check of each snapshot
    workload      the service in two versions, and what nodes and clients do with it
    transactions  what they do with tables
    records       the values of the tables, and what each request of the log does to them
    serial        the laws of transactions
    faults        what goes wrong
    failing       a second cluster, whose commands fail
    reports       a third cluster, with reports and expiry beside writers
    pages         its transactions that read pages around their own writes
    rivals        a fourth cluster, in which a rival writes between the steps of a reader or a writer
    thresholds    small values for pages, pieces, batches and windows
    run           one seed from beginning to end
"""
