"""Runs random scripts through etcd/raft, and checks that pyraft produces the same outputs.

Scripts can trigger two documented differences (docs/differences.md) that no option turns off. Each is detected by its
cause, in the node where it arises, rather than by its output. A script may differ from that command on. Any other
difference is a failure.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Final

from pyraft import Ready
from pyraft.util import native
from rafttest.etcd.compare import NoReferenceError, build_reference
from rafttest.generate.random_script import random_script
from rafttest.trace.file import MalformedTraceError, Trace, read_trace
from rafttest.trace.interaction.cluster import InteractionCluster
from rafttest.trace.interaction.env import InteractionEnv
from rafttest.trace.interaction.node import InteractionNode
from rafttest.trace.output import Output
from rafttest.trace.replay import Outcome, replay

IMPOSSIBLE_CHANGE: Final = "an impossible membership change"
SMALLER_ENTRY: Final = "the empty entry in place of a refused membership change"
"""The known differences from etcd/raft, as docs/differences.md names them."""

_SAVED_BYTES: Final = 2
"""Bytes that pyraft saves over etcd/raft on the entry replacing a refused membership change."""

_BATCH: Final = 100
"""Number of scripts between progress lines."""


class _WatchedCluster(InteractionCluster):
    """A cluster that records in `cause` the first event that triggers a known difference from etcd/raft."""

    def __init__(self, output: Output) -> None:
        super().__init__(output)
        self.cause = ""
        self._emptied: set[int] = set()

    def take_ready(self, node: InteractionNode) -> Ready:
        ready = super().take_ready(node)
        for refused in ready.refused_conf_changes:
            self._emptied.add(refused.index)
            if refused.reason.startswith("impossible"):
                self.cause = self.cause or IMPOSSIBLE_CHANGE
        if ready.committed_entries and self._emptied and self._reaches_limit_only_in_reference(node):
            self.cause = self.cause or SMALLER_ENTRY
        return ready

    def _reaches_limit_only_in_reference(self, node: InteractionNode) -> bool:
        """Return True if the entries being applied fit the size limit in pyraft, but would reach it in etcd/raft."""
        log = node.raw.export_state().log
        size = sum(size for _, size in log.handed_out)
        saved = _SAVED_BYTES * sum(log.applied < index <= log.applying for index in self._emptied)
        return saved > 0 and size <= node.config.max_committed_size_per_ready <= size + saved


def first_difference(trace: Trace) -> tuple[Outcome, str] | None:
    """Return the first command of `trace` whose output differs in pyraft, or None if all match.

    The command comes with the known difference that explains it, or "" if none does. Raises MalformedTraceError.
    """
    environment = InteractionEnv()
    cluster = environment.cluster = _WatchedCluster(environment.output)
    for outcome in replay(trace, environment):
        if not outcome.matches():
            return outcome, "" if outcome.crashed else cluster.cause
    return None


def compare_generated(seeds: range, *, restarts: bool = False) -> int:
    """Compare the scripts generated from `seeds`, with or without `restarts`, and print each unexplained difference.

    Return 0 if there is none or the comparison was skipped, 1 if there is one, and 2 if the Go program fails.
    """
    ends: Counter[str] = Counter()
    commands = 0
    with tempfile.TemporaryDirectory() as folder:
        try:
            program = build_reference(folder)
            for start in range(0, len(seeds), _BATCH):
                traces = _answered(program, Path(folder), seeds[start : start + _BATCH], restarts)
                commands += sum(len(trace.directives) for trace in traces.values())
                ends.update(_classify(seed, trace, restarts) for seed, trace in traces.items())
                print(f"{ends.total()}/{len(seeds)} scripts", file=sys.stderr, flush=True)
        except NoReferenceError as error:
            print(error)
            return error.exit_code
    for cause in (IMPOSSIBLE_CHANGE, SMALLER_ENTRY):
        if ends[cause]:
            print(f"{ends[cause]} differ as documented, after {cause}")
    print(f"{commands} commands in {len(seeds)} scripts: {ends['same']} match, {ends['']} differ for no known reason")
    return 1 if ends[""] else 0


def _answered(program: str, folder: Path, seeds: range, restarts: bool) -> dict[int, Trace]:
    """Return each seed's script with etcd/raft's outputs, cut short where etcd/raft panics. Raises NoReferenceError."""
    paths = {seed: folder / f"seed_{seed}.txt" for seed in seeds}
    for seed, path in paths.items():
        path.write_text(random_script(seed, restarts=restarts), encoding="utf-8", newline="\n")
    done = subprocess.run([program, "-rewrite", "--", *paths.values()], capture_output=True, check=False)
    if done.returncode != 0:
        raise NoReferenceError(f"the etcd/raft driver failed: {done.stderr.decode(errors='replace')}", 2)
    traces = {seed: read_trace(path) for seed, path in paths.items()}
    for path in paths.values():
        native.remove(path)
    return traces


def _classify(seed: int, trace: Trace, restarts: bool) -> str:
    """Replay a trace and return "same" or the name of a known difference. Print any other difference and return ""."""
    try:
        found = first_difference(trace)
    except MalformedTraceError as error:
        report = [f"seed {seed}: pyraft refuses a command that etcd/raft runs: {error}"]
    else:
        if found is None:
            return "same"
        outcome, cause = found
        if cause:
            return cause
        report = outcome.report(f"seed {seed}")
    print(*report, sep="\n")
    print(
        f"for the whole trace: python -m rafttest.generate --seed {seed}{' --restarts' if restarts else ''}"
        " --out scripts && rafttest compare --rewrite scripts && rafttest replay scripts\n"
    )
    return ""
