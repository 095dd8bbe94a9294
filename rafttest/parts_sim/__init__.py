"""The keys, locks and jobs of `pyraft.service` under simulated faults: `python -m rafttest sim-host --parts`.

Real nodes and clients run on the virtual cluster of `rafttest.service`. One seed decides everything.

    laws        what must hold, and the judge who sees all processes
    lateness    how late an expiry, a turn or the release of a dead holder may be
    cluster     the nodes and their network; joins, restores, and the check of each snapshot
    workload    the service in two versions, and what nodes and clients do with it
    faults      what goes wrong
    run         one seed from beginning to end
"""
