"""Runs a cluster of Raft cores with simulated disks and network in one thread, and checks each step.

This is `rafttest sim`, one of pyraft's own tests, and not for users. One seed decides everything in a run.
"""
