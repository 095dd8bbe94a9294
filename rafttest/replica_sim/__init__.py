"""Replicas with one template, their operator, and simulated faults: `python -m rafttest sim-host --replicas`.

Real nodes run on the virtual cluster of `rafttest.service.replicas`. One seed decides everything.

    run           one seed from beginning to end
    options       what a seed decides
    laws          the invariants, and what the manual exempts from them
    judge         checks what the replicas write and answer
    copies        tells whether an old copy of a volume can be noticed
    inspection    checks that a green `status --check` is true
    readiness     checks that no guard takes right replicas out of service
    load          the service and its callers
    versions      compatible versions of the service
    deploys       how the operator rolls them out and back
    disks         small volumes, and the check of what low space does
    faults        what happens to processes and names
    names         the DNS
    site          what an operator can touch: replicas, volumes and lists
    admin         the probe, `status --check` and `remove`
    directories   `show`, `recover` and `restore`
    procedures    what the operator does by the manual
    mistakes      what the operator does against the manual
    repair        how the operator ends a run with a healthy cluster
"""
