"""Runs processes that use a log store while `recorder.c` records their file changes. One process run is a `Life`.

`main` reads one line per run, and replies with the run's exit code or with the error from importing the store. Each run
is a fork that exits as if killed, optionally closing the store first. It adds pickled `Mark` values to the recording.
"""

from __future__ import annotations

import ctypes
import inspect
import json
import os
import pickle
import random
import runpy
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import asdict, dataclass
from functools import reduce
from importlib import import_module
from pathlib import Path
from typing import Any

from pyraft.disk.identity import Identity
from pyraft.disk.interface import LogStore, Record
from pyraft.io import StorageExistsError, StorageMissingError
from rafttest.storage.as_log_store import batch_for, open_as_log_store, tour_for
from rafttest.storage.model import StoreState, read

OpenStore = Callable[[Path], LogStore]

_loading: ContextVar[tuple[str, ...]] = ContextVar("loading", default=())
"""The modules that `load` is currently importing."""


@dataclass(frozen=True, slots=True)
class Life:
    """The parameters of one process run, which opens the store and commits random batches generated from `seed`."""

    target: str
    """The name of the function that opens the store, in the format that `load` accepts."""
    path: list[str]
    """The module search path (`sys.path`) of the process."""
    directory: str
    root: str
    """The directory under which all file changes are recorded."""
    record: str
    seed: int
    batches: int
    closes: bool
    fault: int = 0
    """The kind of fault that `recorder.c` injects; 0 means none."""
    at: int = 0
    plays_tour: bool = False
    """If True, commit the fixed batches from the `tour` module instead of random ones."""


@dataclass(frozen=True, slots=True)
class Mark:
    """An event of a process run, recorded in sequence with its file changes."""

    kind: str
    """One of: opening, opened, begun, done, failed (see `problem`), ignored (a commit succeeded after an error),
    closed.
    """
    identity: Identity | None = None
    state: StoreState | None = None
    """The store's contents just after opening; set only in an "opened" mark."""
    batch: tuple[Record, ...] = ()
    problem: str = ""


class NoStoreError(TypeError):
    """The function under test has the wrong signature, or returns an object that lacks the store's interface."""


def load(target: str) -> OpenStore:
    """Return the function named by `target`, either module:name or file.py:name.

    Raises ValueError if `target` has no module part or the file lacks the name, and AttributeError if the module lacks
    it. Errors from importing the module propagate.
    """
    module, _, name = target.rpartition(":")
    if not module:
        raise ValueError("the name of the function is missing")
    before = _loading.set((*_loading.get(), module))
    try:
        opener: OpenStore = _find(module, name)
    finally:
        _loading.reset(before)
    return opener


def _find(module: str, name: str) -> Any:
    if not module.endswith(".py"):
        return reduce(getattr, name.split("."), import_module(module))
    names = runpy.run_path(module)
    if name not in names:
        raise ValueError(f"there is no {name}")
    return names[name]


def is_loading(target: str) -> bool:
    """Return whether `load` is currently importing the module of `target`."""
    return target.rpartition(":")[0] in _loading.get()


def try_function(make: Callable[..., object], kind: type, *arguments: object) -> None:
    """Raise NoStoreError unless `make(*arguments)` returns an object with all members of the protocol `kind`.

    Errors raised inside `make` are ignored here and left to the other checks.
    """
    name = getattr(make, "__qualname__", repr(make))
    try:
        inspect.signature(make).bind(*arguments)
    except ValueError:
        pass  # a callable written in C may have no signature
    except TypeError as error:
        count = f"{len(arguments)} argument{'' if len(arguments) == 1 else 's'}"
        raise NoStoreError(f"expected {name} to take {count}: {error}") from None
    try:
        made = make(*arguments)
    except Exception:
        return
    missing = [one for one in dir(kind) if not one.startswith("_") and not hasattr(made, one)]
    if missing:
        got = f"{type(made).__name__}, which has no {', no '.join(missing)}"
        raise NoStoreError(f"expected {name} to return a {kind.__name__}, got {got}")
    if hasattr(made, "close"):
        made.close()


def name_of(open_store: Callable[[Path], object]) -> str:
    """Return the name under which another process can import `open_store`. Raises ValueError if there is none."""
    module, name = open_store.__module__, getattr(open_store, "__qualname__", "<")
    if "<" in name:
        raise ValueError(f"expected a function of a module, which another process can import, got {open_store!r}")
    is_script = module in ("__main__", "<run_path>")  # "<run_path>" is a script's module name while `load` runs it.
    return f"{sys.modules[module].__file__ if is_script else module}:{name}"


def problem_of_opening(error: Exception, *, is_new: bool = False) -> str:
    """Describe the error of an opener. `is_new` says that its directory did not exist.

    The storage's own advice on `create` is for a node. An opener has to serve both the first start and every restart.
    """
    problem = f"{type(error).__name__}: {error}"
    if isinstance(error, StorageExistsError) or (is_new and isinstance(error, StorageMissingError)):
        return f"{problem}\nIn an opener for check_crashes, pass create=not path.exists(), with the log file's path."
    return problem


def live(open_store: OpenStore, life: Life, mark: Callable[[Mark], None]) -> None:
    """Open the store and commit `life`'s batches, reporting events to `mark`."""
    is_new = not Path(life.directory).exists()
    mark(Mark("opening"))
    try:
        store = open_as_log_store(open_store, Path(life.directory))
        state = read(store)
    except Exception as error:
        mark(Mark("failed", problem=problem_of_opening(error, is_new=is_new)))
        return
    mark(Mark("opened", identity=store.identity, state=state))
    for batch in tour_for(store) if life.plays_tour else _random_batches(store, state, life):
        mark(Mark("begun", batch=tuple(batch)))
        try:
            store.maintain()
            store.commit(batch)
        except Exception as error:
            mark(Mark("failed", problem=f"{type(error).__name__}: {error}"))
            with suppress(Exception):
                store.commit(batch)
                mark(Mark("ignored"))
            return
        mark(Mark("done"))
    if life.closes:
        with suppress(*([Exception] if life.fault else [])):  # the injected fault may strike during the close
            store.close()
        mark(Mark("closed"))


def _random_batches(store: LogStore, state: StoreState, life: Life) -> Iterator[list[Record]]:
    draw = random.Random(life.seed).randrange
    for _ in range(life.batches):
        batch = batch_for(store, state, draw)
        yield batch
        state = state.with_batch(batch)


def _live_recorded(open_store: OpenStore, life: Life) -> None:
    library = ctypes.CDLL(None)

    def mark(value: Mark) -> None:
        data = pickle.dumps(value)
        library.crash_mark(data, ctypes.c_size_t(len(data)))

    failure = library.crash_begin(life.root.encode(), life.record.encode(), life.fault, ctypes.c_long(life.at))
    if failure:
        raise OSError(failure, os.strerror(failure), life.record)
    live(open_store, life, mark)


def main() -> None:
    """Fork one process run for each line on stdin, and reply with its exit code."""
    if sys.platform == "win32":
        raise NotImplementedError("Windows cannot fork")
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # Keep output from the store or its module out of the replies.
    openers: dict[str, OpenStore] = {}
    for line in iter(sys.stdin.readline, ""):
        life = Life(**json.loads(line))
        sys.path[:] = life.path
        if life.target not in openers:
            try:
                openers[life.target] = load(life.target)
            except Exception as error:
                print(*f"{type(error).__name__}: {error}".splitlines(), file=answers, flush=True)
                continue
        child = os.fork()
        if child == 0:
            code = 1
            try:
                _live_recorded(openers[life.target], life)
                code = 0
            except BaseException:
                traceback.print_exc()
            finally:
                sys.stderr.flush()
                os._exit(code)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), file=answers, flush=True)


def module_path() -> list[str]:
    """Return `sys.path` for use in another process, with the empty entry replaced by the working directory."""
    return [path or os.getcwd() for path in sys.path]


def to_line(life: Life) -> str:
    """Encode `life` as a request line for `main`."""
    return json.dumps(asdict(life)) + "\n"
