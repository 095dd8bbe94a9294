"""Tests identically configured replicas of a service, and their operator, under simulated faults.

This is `rafttest sim-host --replicas`, one of pyraft's own tests, and not for users. One seed decides everything.

    run             one seed from beginning to end
    options         what a seed decides
    cluster         the real nodes, on virtual machines
    invariants      the invariants, and what the manual exempts from them
    checker         checks what the replicas write and answer
    stale_volumes   tells whether an old copy of a volume can be noticed
    health_check    checks that a green `status --check` is true
    readiness       checks that no guard takes healthy replicas out of service
    workload        the service and its callers
    versions        compatible versions of the service
    deploys         how the operator rolls versions out and back
    disks           small volumes, and the check of what low space does
    faults          what happens to processes and names
    dns             the name service
    operator        what an operator can touch: replicas, volumes and lists
    admin           the probe, `status --check` and `remove`
    recovery        `show`, `recover` and `restore`
    procedures      what the operator does by the manual
    mistakes        what the operator does against the manual
    repair          how the operator ends a run with a healthy cluster
"""
