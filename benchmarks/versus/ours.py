"""Our nodes: the build that they run, of this checkout or another one, and how raftexample is started on it."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, cast

from benchmarks import builds
from benchmarks.builds import ROOT, NotBuiltError
from benchmarks.engines import built_there
from benchmarks.versus.asking import ask
from benchmarks.versus.cluster import Command, Place

PROGRAMS: Final = Path(__file__).with_name("nodes")
_IS_COMPILED: Final = "import pyraft; print(pyraft.COMPILED)"


class Build:
    """The modules that our nodes import."""

    def __init__(self, *, compiled: bool, find: Callable[[], Sequence[Path]], sampled: bool = False) -> None:
        """`find` returns the directories with the modules, in the order of the search; it may compile them.
        `sampled`: the nodes run under `nodes/sampler.py`.
        """
        self.title = "compiled, with the extra fast" if compiled else "all interpreted"
        self._is_compiled = compiled
        self._find = find
        self._wrapper = (str(PROGRAMS / "sampler.py"),) if sampled else ()
        self._environment: dict[str, str] = {}

    def make(self) -> None:
        """Find or compile the modules, once. Raises NotBuiltError."""
        if self._environment:
            return
        environment = {"PYTHONPATH": os.pathsep.join(map(str, (*self._find(), PROGRAMS)))}  # for `key_loads`
        command = [sys.executable, "-P", "-c", _IS_COMPILED]
        probe = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if probe.stdout.strip() != str(self._is_compiled):
            raise NotBuiltError(f"expected compiled: {self._is_compiled}, got {probe.stdout}{probe.stderr[-500:]}")
        self._environment = environment

    def command(self, program: str, *arguments: str) -> Command:
        """Return how a file of `nodes/` is run with these modules. Raises NotBuiltError."""
        self.make()
        return Command((sys.executable, "-P", *self._wrapper, str(PROGRAMS / program), *arguments), self._environment)


def checkout_path(text: str) -> Path:
    """Convert the argument of `--before` or `--installed`."""
    path = Path(text).resolve()
    # Nodes would not fail on another directory: they would import the installed package, and measure that.
    if not (path / "pyraft" / "__init__.py").is_file():
        raise argparse.ArgumentTypeError(f"{text} is not a checkout or an install of pyraft")
    return path


def installed_build(site_packages: Path, *, sampled: bool = False) -> Build:
    """Return the build of a compiled install for this version of Python, with the extra `fast`."""
    return Build(compiled=True, find=lambda: (site_packages, ROOT, builds.fast()), sampled=sampled)


def build_of(checkout: Path, *, interpreted: bool, sampled: bool = False) -> Build:
    """Return the build of a checkout: compiled by its own rules and with the extra `fast`, or its source as it is."""

    def find() -> Sequence[Path]:
        if interpreted:
            return (checkout,)
        compiled = builds.core() if checkout == ROOT else built_there(checkout)
        return compiled, checkout, builds.fast()

    return Build(compiled=not interpreted, find=find, sampled=sampled)


class Raftexample:
    """The store of `examples/raftexample`. See Nodes."""

    def __init__(self, build: Build) -> None:
        self.title = f"raftexample, {build.title}"
        self._build = build

    def build(self) -> None:
        """See Nodes."""
        self._build.make()

    def command(self, place: Place) -> Command:
        """See Nodes."""
        founders = ",".join(f"{id}={host}:{port}" for id, (host, port) in place.peers.items())
        options = ("--id", str(place.id), "--cluster", founders, "--port", str(place.client[1]))
        return self._build.command("raftexample_node.py", *options, "--data-dir", str(place.directory / "data"))

    def leader(self, place: Place) -> int:
        """See Nodes."""
        return int(_status(place)["leader"] or 0)

    def figures(self, place: Place) -> Mapping[str, int]:
        """Ask a node for its `Host.figures`."""
        return cast(Mapping[str, int], _status(place)["figures"])


def frames_sent(figures: Mapping[str, float]) -> float:
    """Return how many frames of all kinds a host has sent to other nodes, by its `Host.figures`."""
    return figures["sent_frames"] + figures["sent_notes"]


def _status(place: Place) -> Mapping[str, Any]:
    return cast(Mapping[str, Any], ask(place.client, "/-/status"))
