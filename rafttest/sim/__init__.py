"""The simulator: runs a whole cluster with its disks and its network in one thread, and checks each step.

One seed decides everything in a run.
"""
