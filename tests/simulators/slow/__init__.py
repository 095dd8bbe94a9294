"""Runs of hosts in which nothing fails, but disks, links and state machines are slow.

This is `python -m tests.simulators.slow`. One seed decides everything.

    plan      what is slow, and what load the cluster gets
    network   links with limited bandwidth
    run       one plan from beginning to end, and its invariants
    seeds     one seed, as a campaign runs it
"""
