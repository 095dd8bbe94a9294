"""Hosts by seed: runs the real code of `pyraft.host` on a virtual event loop, network and disk.

One seed decides everything in a run, and gives the same history in every process. To run your own state machine, derive
from `Application` and call `run`, or name your class in `python -m rafttest sim-host --machine`.

Read the modules in this order: `run` (one seed from beginning to end), `options` (what a seed decides), `system` (time,
network, disk and processes), `calls` (the table of public calls), `cluster` (nodes), `load` (clients and faults),
`checker` (the laws).
"""

from rafttest.host_sim.application import Application, Call, Ledger
from rafttest.host_sim.options import Options, draw
from rafttest.host_sim.run import HostResult, run

__all__ = ["Application", "Call", "HostResult", "Ledger", "Options", "draw", "run"]
