"""A simulator of own loops: programs that drive the core themselves, on the real `pyraft.io`, under seeded faults.

    options ─> run ─> machines ─> programs ─> Transport on the virtual network, SqliteStorage on real files
                └───> faults, trials        └─> checker, traffic, recorder

docs/contributing/simulators.md says how to run it, and what it checks.
"""
