"""Public API that checks that a state machine depends only on its log, by applying its requests in two other processes.

Simulated nodes share one process, and so one hash seed and one wall clock. The two processes here differ in both, and
in their time zone and random numbers. They start at the first check and exit with the calling process.
"""

from rafttest.determinism.check import DeterminismError, NotImportableError, check_replay

__all__ = ["DeterminismError", "NotImportableError", "check_replay"]
