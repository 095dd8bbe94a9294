"""Calls `Program.check`, and turns its outcome into a verdict."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final

from rafttest.loop_sim.cluster import Cluster
from rafttest.loop_sim.event_loop import context_of_test
from rafttest.loop_sim.report import UNSUPPORTED
from rafttest.loop_sim.simulation import Simulation

CHECKS: Final = "own invariants checked"
"""The name under which a run counts the calls."""
_VIOLATION: Final = "own-invariant"


def check_own_invariant(sim: Simulation, cluster: Cluster, id: int) -> None:
    """Give the serving nodes to `Program.check`, after node `id` has applied entries."""
    report = sim.report
    nodes = {node.id: node.handle for _, node in sorted(cluster.running.items()) if node.is_serving}
    check: Callable[[dict[int, Any]], object] = sim.program.check
    when = f"Node {id} has just applied entries."
    report.count(CHECKS)
    try:
        returned = context_of_test().run(check, nodes)
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        if isinstance(error, AssertionError) or not isinstance(error, Exception):  # such as `pytest.fail`
            report.fail_by_exception(error, id, when, who="Program.check", invariant=_VIOLATION)
        else:
            advice = "The simulator calls it with a mapping of the nodes that serve, which may lack any id."
            report.fail_by_exception(error, id, advice, who="Program.check")
    else:
        if returned is False:
            report.fail(_VIOLATION, f"Program.check returns False. {when}", id)
        elif has_not_run(returned):
            report.fail(UNSUPPORTED, "Program.check cannot await or yield. Define it with a plain `def`, and assert.")


def has_not_run(returned: object) -> bool:
    """Return True if a function has returned a coroutine or a generator in place of its result, and discard that."""
    if inspect.iscoroutine(returned):
        returned.close()
    return inspect.iscoroutine(returned) or inspect.isgenerator(returned) or inspect.isasyncgen(returned)
