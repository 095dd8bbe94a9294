"""Tests identically configured replicas of a service, and their operator, under simulated faults.

This is `python -m tests.simulators.deployment`. One seed decides everything.

    run             one seed from beginning to end
    options         what a seed decides
    cluster         the real nodes, on virtual machines
    invariants      the invariants, and what the manual exempts from them
    checker         checks what the replicas write and answer
    stale_volumes   decides whether an old copy of a volume can be detected
    health_check    checks that `status --check` passes only on a healthy cluster
    readiness       checks that no guard takes healthy replicas out of service
    workload        the service and its callers
    versions        compatible versions of the service
    deploys         how the operator rolls versions out and back
    disks           small volumes, and the check of low disk space
    faults          process faults and DNS faults
    dns             simulated DNS
    operator        an operator's actions on replicas, volumes and lists of initial members
    admin           the probe, `status --check` and `remove`
    recovery        `show`, `recover` and `restore`
    procedures      operator actions that follow the manual
    mistakes        operator actions that contradict the manual
    repair          how the operator ends a run with a healthy cluster
"""
