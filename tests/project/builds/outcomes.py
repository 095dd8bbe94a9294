"""Run each program once for each of its places and each loose value, and print or record the outcomes.

    python tests/project/builds/outcomes.py SUBJECT      print the table of one subject
    python tests/project/builds/outcomes.py --record     rewrite the recorded tables; only with the interpreted build

An outcome is `same` if the program returns what it does with the usual values, `other` if it returns something else,
or the name of its exception. `+logged` follows if an exception was logged, or reached the event loop's handler.

The tests of this folder hold the compiled build to four rules:

1. Above the core, no public class, base class or function is defined in a compiled module.
2. A loose value has the same outcome in both builds, as each public parameter and each result of a user's object. Only
   the places in `core_differences.txt` may differ, and that list may only shrink.
3. No test is skipped because of the build, but for those differences. Compiled code does not see a patched method or a
   patched `Final` constant of a compiled module, so plant a bug in an interpreted module next to it.
4. A seed of a simulator has the same history in both builds.
"""

import argparse
import asyncio
import contextlib
import importlib
import inspect
import logging
import random
import sys
import tempfile
import warnings
from pathlib import Path
from unittest import mock

from trial import DOES_NOT_APPLY, LOOSE_VALUES, Trial

import pyraft
from pyraft.util.system import System
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import Process

SUBJECTS = ("core", "own_loop", "host", "supplied", "offline")
RECORDED = Path(__file__).with_name("recorded")
_VIRTUAL_SECONDS = 20
_IN_MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None


class _LoggedExceptions(logging.Handler):
    count = 0

    def emit(self, record):
        self.count += bool(record.exc_info)


def _in_virtual_time(program, trial, logged):
    """Run a coroutine function on a virtual network, so that no address can lead anywhere."""
    loop = VirtualLoop()
    network = loop.network = VirtualNetwork(loop, random.Random(1), lambda *_: 0.001, lambda _: None)
    system = System(random.Random(1), network.make_socket)

    async def bounded():
        async with asyncio.timeout(_VIRTUAL_SECONDS):
            return await program(trial)

    async def in_a_process():
        return await Process(1).context.run(loop.create_task, bounded())

    try:
        with (
            mock.patch("pyraft.host.host.System", return_value=system),
            mock.patch("pyraft.net.tcp.System", return_value=system),
            mock.patch("pyraft.net.open_ports.is_loopback", return_value=True),
        ):
            return loop.run_until_complete(in_a_process())
    finally:
        logged.count += len(loop.find_failures())
        loop.end()


def _run(program, trial, logged):
    random.seed(0)
    with tempfile.TemporaryDirectory(dir=_IN_MEMORY) as folder, contextlib.chdir(folder):
        if inspect.iscoroutinefunction(program):
            return _in_virtual_time(program, trial, logged)
        return program(trial)


def _outcome(program, trial, usual_result, logged):
    logged.count = 0
    try:
        outcome = "same" if _run(program, trial, logged) == usual_result else "other"
    except Exception as error:
        outcome = type(error).__name__
    return f"{outcome}+logged" if logged.count else outcome


def table_of(subject):
    """Yield the lines of a subject's table. A place is tried in the first of the subject's `PROGRAMS` that has it."""
    logged = _LoggedExceptions()
    logging.basicConfig(handlers=[logged], force=True)
    yield " ".join(["place", *LOOSE_VALUES])
    tried = set()
    for program in importlib.import_module(f"programs_{subject}").PROGRAMS:
        logged.count = 0
        usual = Trial()
        usual_result = _run(program, usual, logged)
        assert not logged.count, f"{program.__name__} logs an exception with the usual values"
        for place, value in usual.usual_values.items():
            if place in tried:
                continue
            tried.add(place)
            row = [place]
            for loosen in LOOSE_VALUES.values():
                if loosen(value) is DOES_NOT_APPLY:
                    row.append("-")
                else:
                    row.append(_outcome(program, Trial(place, loosen), usual_result, logged))
            yield " ".join(row)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("subjects", nargs="*", default=SUBJECTS, metavar="SUBJECT", help=", ".join(SUBJECTS))
    parser.add_argument("--record", action="store_true")
    options = parser.parse_args()
    if options.record and pyraft.COMPILED:
        parser.error("the outcomes are recorded from the interpreted build")
    warnings.simplefilter("ignore")
    sys.unraisablehook = lambda _: None  # a program that was cut short leaves things open
    for subject in options.subjects:
        table = "".join(f"{line}\n" for line in table_of(subject))
        if options.record:
            (RECORDED / f"{subject}.txt").write_text(table)
            print(f"recorded {subject}")
        else:
            print(table, end="")


if __name__ == "__main__":
    main()
