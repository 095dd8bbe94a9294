"""`shardkv ctl`: ask the store for something, or change where slots are."""

from __future__ import annotations

import asyncio
import os
import sys
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import groupby
from typing import Final

from pyraft.host import NotServedError
from pyraft.user_input import for_terminal, printable, quoted, typed_list, typed_text

from . import certificates
from .client import KeyValueError, ShardClient
from .meta.changes import RefusedError
from .meta.cluster_map import ClusterMap
from .routes import Routes
from .serve import SERVERS
from .slots import META, slot_of

_LOOK_SECONDS: Final = 0.1
_CONNECT_SECONDS: Final = 2.0


def main(arguments: list[str]) -> int:
    """Do one thing and print what came of it; return the status to exit with: 1 if it was refused, 3 if a write may
    have taken effect or not.
    """
    return asyncio.run(run(arguments))


async def run(arguments: list[str]) -> int:
    """Do it on a loop that runs."""
    given = _parser().parse_args(arguments)
    try:
        return await _run(given)
    except (KeyValueError, RefusedError, NotServedError, ValueError, OSError) as error:
        print(printable(str(error)), file=sys.stderr)
        return 3 if isinstance(error, NotServedError) and error.may_still_happen else 1


def _parser() -> ArgumentParser:
    parser = ArgumentParser(prog="shardkv ctl", description=__doc__)
    default = os.environ.get("SHARDKV_SERVERS", SERVERS)
    parser.add_argument("--servers", default=default, help="HOST:PORT of nodes (SHARDKV_SERVERS, or %(default)s)")
    parser.add_argument("--seconds", type=float, default=30.0, help="how long to try (%(default)s)")
    certificates.add_arguments(parser)
    add = parser.add_subparsers(dest="command", required=True).add_parser
    for name, text in (("status", "nodes, groups, moves"), ("groups", "all groups"), ("slots", "who has which slots")):
        add(name, help=text)
    join = add("join", help="add groups, and give them their share of the slots")
    join.add_argument("groups", nargs="+", type=_nodes, metavar="NODE,NODE,NODE", help="the members of a group")
    members = add("members", help="give a group these members: new ones learn first, others leave for good")
    members.add_argument("group", type=int)
    members.add_argument("nodes", type=_nodes, metavar="NODE,NODE,NODE")
    add("leave", help="have a group give its slots away, and end").add_argument("group", type=int)
    move = add("move", help="move slots to a group")
    move.add_argument("slots", type=typed_text, metavar="SLOT[-SLOT]")
    move.add_argument("group", type=int)
    add("cancel", help="undo the move of a slot").add_argument("slot", type=int)
    add("rebalance", help="give each group about as many slots")
    add("wait", help="wait until no slot is on its way, and each group has its members")
    for name in ("get", "del", "put", "add", "append"):
        command = add(name, help=f"{name.upper()} of one key")
        command.add_argument("key", type=os.fsencode)
        if name in ("put", "add", "append"):
            command.add_argument("value", type=os.fsencode)
    add("scan", help="print all pairs whose keys have a prefix").add_argument(
        "prefix", type=os.fsencode, nargs="?", default=b""
    )
    return parser


async def _run(given: Namespace) -> int:
    async with Routes(typed_list(given.servers), given.seconds, certificates.read(given)) as routes:
        await routes.refresh()
        if given.command in _KEY_COMMANDS:
            return await _KEY_COMMANDS[given.command](ShardClient(routes, given.seconds), given)
        if given.command in _VIEWS:
            print(_VIEWS[given.command](routes.map))
            return 0
        if given.command == "wait":
            while (found := await routes.refresh()).moves or any(group.change for group in found.groups.values()):
                await asyncio.sleep(_LOOK_SECONDS)
            return 0
        if given.command == "join":
            await _check_quorums(routes.map, given.groups)
        if given.command == "members":
            await _check_new(routes.map, given.group, given.nodes)
        done = 0
        try:
            for command in _commands(given, routes.map):
                await routes.change(command)
                done += 1
            found = await routes.refresh()
        except (NotServedError, RefusedError) as error:
            if not done:
                raise
            raise NotServedError(f"the first {done} changes were made; {error}", may_still_happen=True) from None
        print(f"version {found.version}; {len(found.moves)} slots are on their way")
        return 0


async def _check_quorums(found: ClusterMap, groups: list[str]) -> None:
    """Raise RefusedError if a new group would have no quorum: it could never take its slots, nor give them back."""
    for group in groups:
        nodes = _numbers(group)
        dead = await _silent(found, nodes)
        if dead and 2 * len(dead) >= len(nodes):
            raise _not_running(found, dead[0])


async def _check_new(found: ClusterMap, group: int, nodes: str) -> None:
    """Raise RefusedError if a new member does not run: the change could not end, and who is left out cannot return."""
    known = found.groups[group].nodes if group in found.groups else ()
    if dead := await _silent(found, [node for node in _numbers(nodes) if node not in known]):
        raise _not_running(found, dead[0])


def _nodes(text: str) -> str:
    """Return a list of nodes as the meta group reads it."""
    if typed_text(text).endswith(","):  # `join 1, 2, 3` would make three groups of one node each
        raise ArgumentTypeError(f"expected nodes such as 1,2,3, without spaces, got {quoted(text)}")
    return ",".join(typed_list(text))


def _numbers(nodes: str) -> list[int]:
    return [int(node) for node in nodes.split(",") if node.isdigit()]


async def _silent(found: ClusterMap, nodes: list[int]) -> list[int]:
    """Return the nodes that do not answer where the map has them."""
    return [node for node in nodes if node in found.nodes and not await _answers(found.nodes[node])]


def _not_running(found: ClusterMap, node: int) -> RefusedError:
    return RefusedError(f"node {node} does not answer at {found.nodes[node]}: start it first")


async def _answers(address: str) -> bool:
    """Tell whether somebody listens at `address`."""
    host, _, port = address.rpartition(":")
    with suppress(OSError):
        async with asyncio.timeout(_CONNECT_SECONDS):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
        writer.close()
        return True
    return False


def _commands(given: Namespace, found: ClusterMap) -> list[str]:
    """Return what the meta group is to do. Raises ValueError."""
    match given.command:
        case "join":
            return [f"join {' '.join(given.groups)}"]
        case "members":
            return [f"members {given.group} {given.nodes}"]
        case "leave":
            return [f"leave {given.group}"]
        case "cancel":
            return [f"cancel {given.slot}"]
        case "move":
            first, _, last = given.slots.partition("-")
            slots = range(int(first), int(last or first) + 1)
            if not slots or slots[0] < 0 or slots[-1] >= len(found.owners):
                raise ValueError(f"expected slots from 0 to {len(found.owners) - 1}, as 7 or 7-12, got {given.slots}")
            return [f"move {slot} {given.group}" for slot in slots if found.homes()[slot] != given.group]
    return ["rebalance"]


# -- the map


def show_groups(found: ClusterMap) -> str:
    """Return a line for each group."""
    counts = Counter(found.owners)
    lines = [f"{'group':>5}  {'slots':>5}  nodes"]
    for number, group in found.groups.items():
        note = "  leaving" if group.is_leaving else ""
        note += f"  until now also {','.join(map(str, group.parting))}" if group.parting else ""
        note += "  changing" if group.change else ""
        lines.append(f"{number:>5}  {counts[number]:>5}  {','.join(map(str, group.nodes))}{note}")
    return "\n".join(lines)


def show_slots(found: ClusterMap) -> str:
    """Return a line for each run of slots with the same owner, and for each move."""
    lines, slot = [], 0
    for owner, run in groupby(found.owners):
        last = slot + len(list(run)) - 1
        lines.append(f"{slot:>4}-{last:<4}  {f'group {owner}' if owner != META else 'no group yet'}")
        slot = last + 1
    for slot, move in sorted(found.moves.items()):
        end = "is to stay, if it is not there yet" if move.is_cancelled else f"on its way to group {move.to}"
        lines.append(f"slot {slot}: {end}")
    return "\n".join(lines)


def show_status(found: ClusterMap) -> str:
    """Return nodes, groups and the number of moves."""
    nodes = "\n".join(f"node {id} at {printable(address)}" for id, address in sorted(found.nodes.items()))
    moves = f"{len(found.moves)} of {len(found.owners)} slots are on their way"
    return f"version {found.version}\n{nodes}\n{show_groups(found)}\n{moves}"


_VIEWS: Final = {"groups": show_groups, "slots": show_slots, "status": show_status}

# -- keys


async def _get(client: ShardClient, given: Namespace) -> int:
    value = await client.get(given.key)
    if value is None:
        print(f"{printable(given.key)}: no such key (slot {slot_of(given.key)})", file=sys.stderr)
        return 1
    _print(value)
    return 0


async def _put(client: ShardClient, given: Namespace) -> int:
    await client.put(given.key, given.value)
    return 0


async def _delete(client: ShardClient, given: Namespace) -> int:
    return 0 if await client.delete(given.key) else 1


async def _add(client: ShardClient, given: Namespace) -> int:
    print(await client.add(given.key, int(given.value)))
    return 0


async def _append(client: ShardClient, given: Namespace) -> int:
    print(await client.append(given.key, given.value))
    return 0


async def _scan(client: ShardClient, given: Namespace) -> int:
    async for key, value in client.pairs(given.prefix):
        _print(f"{printable(key)}\t{printable(value)}".encode() if sys.stdout.isatty() else key + b"\t" + value)
    return 0


def _print(data: bytes) -> None:
    sys.stdout.buffer.write(for_terminal(data, sys.stdout) + b"\n")
    sys.stdout.buffer.flush()


_KEY_COMMANDS: Final[dict[str, Callable[[ShardClient, Namespace], Awaitable[int]]]] = {
    "get": _get,
    "put": _put,
    "del": _delete,
    "add": _add,
    "append": _append,
    "scan": _scan,
}
