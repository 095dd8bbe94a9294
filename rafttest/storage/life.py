"""Lives of a log store: processes that use the store while `recorder.c` records their changes to files.

`main` reads a line for each life and answers with its exit code, or with the error of the store's import. Each life is
a fork. It ends like a killed process, or closes the store first. Its marks in the record are pickled values of `Mark`.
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

from pyraft.host.identity import Identity
from pyraft.host.log.interface import LogStore, Record
from rafttest.storage.as_log_store import batch_for, open_as_log_store, tour_for
from rafttest.storage.model import StoreState, read

OpenStore = Callable[[Path], LogStore]

_loading: ContextVar[tuple[str, ...]] = ContextVar("loading", default=())
"""The modules that `load` is running at the moment."""


@dataclass(frozen=True, slots=True)
class Life:
    """One process: it opens the store, and commits batches that `seed` chooses until it ends."""

    target: str
    """The function that opens the store, as in `load`."""
    path: list[str]
    """The directories with modules."""
    directory: str
    root: str
    """All changes below it are recorded."""
    record: str
    seed: int
    batches: int
    closes: bool
    fault: int = 0
    """A fault of `recorder.c`."""
    at: int = 0
    plays_tour: bool = False
    """Commit the batches of the tour instead of random ones."""


@dataclass(frozen=True, slots=True)
class Mark:
    """Something that the life has done, recorded between its changes to files."""

    kind: str
    """opening, opened, begun, done, failed (with the error), ignored (an error: a later commit succeeded), closed."""
    identity: Identity | None = None
    state: StoreState | None = None
    """The contents that an opened store shows."""
    batch: tuple[Record, ...] = ()
    problem: str = ""


class NoStoreError(TypeError):
    """A function does not return what it is to return, whatever it does with it."""


def load(target: str) -> OpenStore:
    """Return the function that `target` names: module:name, or file.py:name. Raises ValueError if it names none, and
    what the module raises.
    """
    module, _, name = target.rpartition(":")
    if not module:
        raise ValueError("no function is named")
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
    """Return whether the caller is code that runs because `load` imports the module of `target`."""
    return target.rpartition(":")[0] in _loading.get()


def try_function(make: Callable[..., object], kind: type, *arguments: object) -> None:
    """Raise NoStoreError unless `make(*arguments)` returns something with all that the protocol `kind` names.

    An error within `make` is for others to judge.
    """
    name = getattr(make, "__qualname__", repr(make))
    try:
        inspect.signature(make).bind(*arguments)
    except ValueError:
        pass  # something written in C, which does not say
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
    """Return the name by which another process finds a function. Raises ValueError if there is none."""
    module, name = open_store.__module__, getattr(open_store, "__qualname__", "<")
    if "<" in name:
        raise ValueError(f"expected a function of a module, which another process can import, got {open_store!r}")
    is_script = module in ("__main__", "<run_path>")  # The second is a script's name while `load` runs it.
    return f"{sys.modules[module].__file__ if is_script else module}:{name}"


def live(open_store: OpenStore, life: Life, mark: Callable[[Mark], None]) -> None:
    """Live one life."""
    mark(Mark("opening"))
    try:
        store = open_as_log_store(open_store, Path(life.directory))
        state = read(store)
    except Exception as error:
        mark(Mark("failed", problem=f"{type(error).__name__}: {error}"))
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
        with suppress(*([Exception] if life.fault else [])):  # it may have come in the very end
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
    """Answer lines until there are no more."""
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # What a store or its module prints must not be taken for an answer.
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
    """Return where this process looks for modules, as another one has to write it."""
    return [path or os.getcwd() for path in sys.path]


def to_line(life: Life) -> str:
    """Return the line that asks for `life`."""
    return json.dumps(asdict(life)) + "\n"
