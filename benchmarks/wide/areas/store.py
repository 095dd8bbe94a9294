"""raftexample on one node, beside etcd. The figures are the node's time, except for those of a client.

etcd's JSON gateway costs it more than gRPC does, so `benchmarks.versus` has the ratios that we publish.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from functools import cache, partial
from importlib import import_module
from random import Random
from typing import Any, Final

from benchmarks.wide.stores import RAFTEXAMPLE, Etcd, Raftexample, Request, Store
from benchmarks.wide.use import (
    BARE_START,
    VALUE,
    Baseline,
    Load,
    Stopwatch,
    Use,
    expect,
    new_folder,
    process,
    python,
    seconds_of,
)

Filled = Callable[[int], Store]
"""Returns a running store with so many keys."""

_KEYS: Final = 4000
_TRANSACTION: Final = 100
_PUTS: Final = 20


def _fill(store: Store, prefix: str, count: int) -> None:
    keys = [f"{prefix}{number:06}" for number in range(count)]
    for first in range(0, count, _TRANSACTION):
        store.ask(store.put_all(keys[first : first + _TRANSACTION]))


def _requests(make: Callable[[Store, str], Request], times: int, items: int, filled: Filled, keys: int) -> float:
    store, random = filled(keys), Random(0)
    requests = [make(store, f"k{random.randrange(keys):06}") for _ in range(times)]
    watch = store.stopwatch()
    for request in requests:
        store.ask(request)
    return watch.per(times * (items or keys))


def _watched(prefix: str, filled: Filled, count: int) -> float:
    store, sees = filled(_KEYS), prefix == "w"
    with ExitStack() as stack:
        watches = [stack.enter_context(store.follow(prefix)) for _ in range(count)]
        watch = store.stopwatch()
        for _ in range(_PUTS):
            store.ask(store.put("w"))
            for answer in watches if sees else ():
                answer.readline()
        return watch.per(_PUTS * count if sees else _PUTS)


def _delete_prefix(filled: Filled, count: int) -> float:
    _fill(store := filled(_KEYS), "gone/", count)
    watch = store.stopwatch()
    store.ask(store.delete_prefix("gone/"))
    return watch.per(count)


def _leases(filled: Filled, count: int) -> float:
    watch = (store := filled(_KEYS)).stopwatch()
    leases = [store.grant() for _ in range(count)]
    for request in (*map(store.renew, leases), *map(store.revoke, leases)):
        store.ask(request)
    return watch.per(count)


def _revoke(filled: Filled, count: int) -> float:
    lease = (store := filled(_KEYS)).grant()
    for number in range(count):
        store.ask(store.put(f"leased/{number}", lease=lease))
    watch = store.stopwatch()
    store.ask(store.revoke(lease))
    return watch.per(count)


def _restart(filled: Filled, keys: int) -> float:
    (store := filled(keys)).stop(1)
    store.serve()
    return seconds_of(store.process(1).pid) / keys


def _first_start(kind: type[Store], _: int) -> float:
    with kind() as store:
        store.serve()
        return seconds_of(store.process(1).pid)


def _ctl(filled: Filled, words: str, keys: int) -> float:
    ctl = (*RAFTEXAMPLE, "ctl", "--endpoints", f"127.0.0.1:{filled(keys).port}")
    return process(*ctl, *words.replace("FILE", str(new_folder() / "backup")).split())(1)


def _restore(filled: Filled, keys: int) -> float:
    _ctl(filled, f"backup {(backup := new_folder() / 'backup')}", keys)
    watch = Stopwatch()
    python(*RAFTEXAMPLE, "restore", backup, "--cluster", "http://127.0.0.1:1", "--data-dir", new_folder() / "data")
    return watch.per(keys)


def _blocking(call: Callable[[Any, int], int], filled: Filled, size: int) -> float:
    """Time a use of `BlockingCluster`, which returns its number of items, in the caller's process."""
    with import_module(f"{RAFTEXAMPLE[1]}.blocking").BlockingCluster([f"127.0.0.1:{filled(size).port}"]) as client:
        client.put("k000001", VALUE)  # It connects, and registers its session.
        watch = Stopwatch()
        return watch.per(call(client, size))


def _in_turn(call: Callable[[Any], object], client: Any, _: int) -> int:
    for _ in range(_PUTS):
        call(client)
    return _PUTS


def _hold(block: AbstractContextManager[object]) -> None:
    with block:
        pass


def _follow(client: Any, keys: int) -> int:
    copies = client.follow("k")
    expect(len(next(copies)[1]), keys)
    for _ in range(_PUTS):
        expect(client.put("k000001", VALUE), next(copies)[0])
    return _PUTS * keys


async def _waiters(filled: Filled, count: int) -> float:
    async def take() -> None:
        async with client.lock("one"):
            pass

    async with import_module(f"{RAFTEXAMPLE[1]}.cluster").Cluster([f"127.0.0.1:{filled(_KEYS).port}"]) as client:
        watch = Stopwatch()
        await asyncio.gather(*(take() for _ in range(count)))
        return watch.per(count)


_CALLS: Final[list[tuple[str, str, Callable[[Any, int], int]]]] = [
    ("get", "call", partial(_in_turn, lambda client: client.get("k000001"))),
    ("put", "call", partial(_in_turn, lambda client: client.put("k000001", VALUE))),
    ("lock", "call", partial(_in_turn, lambda client: _hold(client.lock("held")))),
    ("register", "call", partial(_in_turn, lambda client: _hold(client.register("held", VALUE)))),
    ("follow, for a change", "key", _follow),
]
_LOADS: Final[list[tuple[str, str, int, Callable[[Filled, int], float]]]] = [
    ("put", "call", _KEYS, partial(_requests, lambda store, key: store.put(key), 100, 1)),
    ("get", "call", _KEYS, partial(_requests, lambda store, key: store.get(key), 300, 1)),
    ("put of 512 KiB", "call", _KEYS, partial(_requests, lambda store, _: store.put("long", VALUE * 4096), 3, 1)),
    ("page of 10 keys", "call", _KEYS, partial(_requests, lambda store, key: store.page(key[:-1], 10), 100, 1)),
    ("page of 1,000 keys", "key", _KEYS, partial(_requests, lambda store, key: store.page(key[:-3], 1000), 5, 1000)),
    (
        "transaction of 100 puts",
        "key",
        _KEYS,
        partial(_requests, lambda store, key: store.put_all([f"{key[:-2]}{n:02}" for n in range(100)]), 5, 100),
    ),
    ("export", "key", _KEYS, partial(_requests, lambda store, _: store.report("export"), 1, 0)),
    ("status", "call", _KEYS, partial(_requests, lambda store, _: store.report("status"), 30, 1)),
    ("metrics", "call", _KEYS, partial(_requests, lambda store, _: store.report("metrics"), 5, 1)),
    ("put that watches show", "watch", 10, partial(_watched, "w")),
    ("put that no watch shows", "call", 10, partial(_watched, "other")),
    ("delete a prefix", "key", 500, _delete_prefix),
    ("grant, renew and revoke leases", "lease", 20, _leases),
    ("revoke a lease with keys", "key", 50, _revoke),
    ("restart", "key", _KEYS, _restart),
]


def uses() -> Iterator[Use]:
    """Yield the requests, the Python client, and the commands. Without Go, the baseline is the start of a Python."""
    with ExitStack() as stack:

        @cache
        def filled(kind: type[Store], keys: int) -> Store:
            store = stack.enter_context(kind())
            store.serve()
            _fill(store, "k", keys)
            return store

        def etcd(load: Load) -> Baseline:
            return Baseline("etcd", load, is_peer=True) if shutil.which("go") else BARE_START

        ours = partial(filled, Raftexample)
        for name, item, size, load in _LOADS:
            theirs = etcd(partial(load, partial(filled, Etcd)))
            yield Use(f"raftexample: {name}", item, size, partial(load, ours), theirs)
        first = partial(_first_start, Raftexample)
        yield Use("raftexample: first start", "start", 1, first, etcd(partial(_first_start, Etcd)), grows=False)

        served = Baseline("the node's put", lambda _: _requests(lambda store, key: store.put(key), 100, 1, ours, _KEYS))
        for name, item, call in _CALLS:
            yield Use(f"BlockingCluster: {name}", item, _KEYS, partial(_blocking, call, ours), served)
        yield Use("Cluster: waiters for one lock", "lock", 3, lambda size: asyncio.run(_waiters(ours, size)), served)
        for words in ("get k000001", "status", "lock held -- true"):
            yield Use(f"ctl {words}", "call", _KEYS, partial(_ctl, ours, words), BARE_START, grows=False)
        export = Baseline("the node's export", partial(_requests, lambda store, _: store.report("export"), 1, 0, ours))
        for words in ("backup FILE", "scan k", "scan k --json"):
            yield Use(f"ctl {words}", "key", _KEYS, partial(_per_key, partial(_ctl, ours, words)), export)
        yield Use("raftexample restore", "key", _KEYS, partial(_restore, ours), export)


def _per_key(load: Load, keys: int) -> float:
    return load(keys) / keys
