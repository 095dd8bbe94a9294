"""Replicas with one template under simulated faults: `python -m rafttest sim-host --replicas`.

Real nodes run on the virtual cluster of `rafttest.service.replicas`. One seed decides everything.

    laws      what must hold, and the judge who sees all volumes and answers
    faults    what a seed decides, what goes wrong, and what the operator does
    run       one seed from beginning to end
"""
