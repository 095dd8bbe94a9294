"""The simulator of `pyraft.io`: its storage and its transport under seeded faults, with a model of each.

    options ─> run ─> machines ─> programs ─> Transport on the virtual network, SqliteStorage on real files
                └───> faults, trials        └─> checker, traffic, recorder

The programs only put load on `pyraft.io`; `rafttest.loop_sim` tests real ones. docs/contributing/simulators.md says how
to run it, and what it checks.
"""
