"""Counts the objects that requests leave in reference cycles, which only the garbage collector frees."""

import asyncio
import gc
import logging
from collections import Counter
from types import FrameType, FunctionType


async def fails(kind, work):
    """Await `work`, which has to raise `kind`. `pytest.raises` would keep the error in a cycle of its own."""
    try:
        await work
    except kind:
        return
    finally:
        del work
    raise AssertionError(f"expected {kind}")


async def cancelled(work, seconds=0.5):
    """Give `work` up after a while."""
    task = asyncio.ensure_future(work)
    await asyncio.sleep(seconds)
    assert task.cancel()
    await asyncio.wait([task])


async def our_cycles(requests, *, settle=0.0, times=2):
    """Make each request of a table; return by its name the cycles with an object of ours that it leaves each time.

    `settle`: the seconds to wait for what follows a request. With `-s`, all garbage is listed, also that of libraries.
    """
    found = {}
    for name, request in requests.items():
        await request()  # The first one fills caches and opens connections.
        await asyncio.sleep(settle)
        with _Collection() as garbage:
            for _ in range(times):
                await request()
            await asyncio.sleep(settle)
        cycles = Counter(_describe(cycle) for cycle in _cycles(garbage))
        print(f"{name}: {len(garbage) / times:.0f} objects", *(f"\n    {n} x {' '.join(c)}" for c, n in cycles.items()))
        if ours := [" ".join(names) for names in cycles if _is_ours(names)]:
            found[name] = ours
        garbage.clear()  # Otherwise it would count again for the next request.
    return found


def _is_ours(names):
    if "grpc._cython.cygrpc.RPCState" in names:  # It keeps the error of `abort`, with the frames of any handler.
        return False
    return any(name.startswith(("pyraft", "examples", "raftpb")) for name in names)


class _Collection:
    """Gives a list that has, after the block, all that became unreachable in it."""

    def __enter__(self):
        gc.collect()
        self._garbage = []
        self._flags = gc.get_debug()
        gc.set_debug(gc.DEBUG_SAVEALL)
        logging.disable()  # pytest keeps the records, and with them the errors.
        return self._garbage

    def __exit__(self, *_):
        gc.collect()
        gc.set_debug(self._flags)
        logging.disable(logging.NOTSET)
        self._garbage += gc.garbage
        gc.garbage.clear()


def _cycles(garbage):
    """Yield the strongly connected components: the objects that keep each other, without those that they only keep."""
    objects = {id(one): one for one in garbage}
    forward = {key: {id(other) for other in gc.get_referents(one)} & objects.keys() for key, one in objects.items()}
    backward = {key: set() for key in objects}
    for key, others in forward.items():
        for other in others:
            backward[other].add(key)
    left = set(objects)
    while left:
        key = next(iter(left))
        cycle = _reached(key, forward, left) & _reached(key, backward, left)
        left -= cycle | {key}
        if cycle:
            yield [objects[one] for one in cycle]


def _reached(start, edges, within):
    reached, stack = set(), [start]
    while stack:
        new = (edges[stack.pop()] & within) - reached
        reached |= new
        stack += new
    return reached


def _describe(cycle):
    return tuple(sorted({_name(one) for one in cycle}))


def _name(thing):
    if isinstance(thing, FrameType):
        return f"{thing.f_globals['__name__']}:{thing.f_code.co_name}"
    if isinstance(thing, FunctionType):
        return f"{thing.__module__}:{thing.__name__}"
    if isinstance(thing, BaseException):  # The frames tell whose cycle it is; anybody may keep an error of ours.
        return type(thing).__name__
    return f"{type(thing).__module__}.{type(thing).__name__}".removeprefix("builtins.")
