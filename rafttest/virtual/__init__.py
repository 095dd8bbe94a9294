"""The simulated machine: an event loop in virtual time, processes, a network, disks, and their faults.

Internal. Each simulator that runs asyncio code is built on it.
"""
