"""The procedures of docs/operating.md, each from a drawn state and with a drawn interruption.

Invariant: a restore has all that was acknowledged before its backup began, and every other procedure all acknowledged
writes that a survivor had; no group has two histories; a refusal changes no stored record.

To run many seeds: python tests/manual/procedures/procedures.py --minutes 10 [--first SEED] [PROCEDURE ...]
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import re
import shlex
import sys
import tempfile
import time
import traceback
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "support"))  # for code_blocks, when this runs as a script

import drawn_states
import manual
from code_blocks import code_of
from deployment import LOGS, MACHINES, PATIENCE, Deployment, simulate
from manual import commands, execute, fill, interrupt, refuse, succeed

from pyraft.host import HostError, NotServedError, RemovedError
from pyraft.host.backup import save, save_all
from pyraft.host.log.offline import reading
from pyraft.host.survivors import compare

PAGE = "docs/operating.md"


def carry_out(cluster, words, directory, done=""):
    """Type a command; mostly it is killed, and typed again. `done`: its answer if the first attempt had finished."""
    is_interrupted = cluster.random.random() < 0.7
    if is_interrupted:
        interrupt(words, directory, cluster.random)
    result = manual.run(words)
    assert result.code == 0 or (is_interrupted and done and done in result.text), f"{shlex.join(words)}: {result.text}"


async def heal(cluster, lost=()):
    """Bring back every node that is not lost."""
    cluster.reconnect()
    await cluster.start(*(id for id in cluster.nodes if id not in lost))


async def check_all(cluster):
    for name, acks in cluster.acks.items():
        await cluster.check(name, list(acks))


async def change(cluster, name, code, values, lost=()):
    """Make a call on any member, which may be killed during it, and repeat it until it has succeeded."""
    is_interrupted = cluster.random.random() < 0.5
    async with asyncio.timeout(3 * PATIENCE):
        while True:
            id = await cluster.write(name)
            task = cluster.spawn(id, execute(code, values, group=cluster.group(id, name)))
            if is_interrupted:
                is_interrupted = False
                await asyncio.wait([task], timeout=cluster.random.uniform(0, 0.5))
                cluster.kill(id, *{cluster.group(id, name).leader} - {0})
                await heal(cluster, lost)
                with suppress(HostError):
                    task.done() and task.result()
                continue
            with suppress(NotServedError, RemovedError):
                return await task


# -- backup and restore


async def make_backup(cluster, name, file):
    """Back up on the members in a drawn order, until one succeeds; return what was acknowledged before it began."""
    line = code_of(PAGE, "Back up from Python").replace('"shop.backup"', "argument")
    random = cluster.random
    for attempt, id in enumerate(random.sample(sorted(cluster.nodes), len(cluster.nodes)) * 4):
        if attempt == len(cluster.nodes):  # a change may have left the group without a quorum
            await heal(cluster)
        if name not in cluster.nodes[id].groups:
            continue
        await cluster.start(id)
        required, before = list(cluster.acks[name]), file.read_bytes()
        task = cluster.spawn(id, execute(line, save=save, group=cluster.group(id, name), argument=str(file)))
        await asyncio.wait([task], timeout=random.uniform(0, 0.06) if random.random() < 0.2 else PATIENCE)
        if not task.done():
            cluster.kill(id)
            if file.read_bytes() != before:
                return required
            await cluster.start(id)
            continue
        with suppress(NotServedError, RemovedError):
            task.result()
            return required
        assert file.read_bytes() == before, "a backup that has failed has replaced the one before"
    raise AssertionError("no member makes a backup")


async def restore(cluster):
    random, name, file = cluster.random, cluster.random.choice(sorted(cluster.layout)), cluster.root / "backup.tar"
    file.write_bytes(b"the backup of yesterday")
    required = await make_backup(cluster, name, file)
    verify, restore = commands(PAGE, "Verify the backup", "Restore the backup")
    succeed(fill(verify, {"shop.backup": file}))
    new = Deployment(cluster.root / "new", random, cluster.network, random.choice(LOGS), cluster.machine, "new", 1)
    new.root.mkdir()
    new.plan({name: random.choice([[1], [1, 2, 3], [2, 7]])})
    founders = [f"{id}={node.address}" for id, node in new.nodes.items()]

    def command(id, directory, log):
        values = {"shop.backup": file, "restored-1": directory, "shop": "new", "1": id}
        values |= {"1=10.0.0.1:9021": founders, "2=10.0.0.2:9021": [], "3=10.0.0.3:9021": []}
        return [*fill(restore, values), "--log", log]

    cluster.kill(*cluster.nodes)
    old = cluster.nodes[1]
    refuse(command(min(new.nodes), old.directory, old.log), old.directory, "holds groups already")
    for id, node in new.nodes.items():
        carry_out(cluster, command(id, node.directory, node.log), node.directory, "holds groups already")
    try:
        await new.start(*new.nodes)
        await new.check(name, required)
    finally:
        new.kill(*new.nodes, keep=False)


async def restore_all(cluster):
    random, backup = cluster.random, cluster.root / "monday"
    _, verify, restore = commands(PAGE, "Back up all groups", "Restore all groups")
    code = code_of(PAGE, "Back up all groups from Python")
    await heal(cluster)
    for name in cluster.layout:
        await cluster.settled(name)
    id = random.choice(cluster.serving(random.choice(sorted(cluster.layout))))
    required = {name: list(acks) for name, acks in cluster.acks.items()}
    async with asyncio.timeout(PATIENCE):
        while not (backup / "contents.json").exists():
            with suppress(NotServedError, RemovedError):  # it learns only now that a group has removed it
                await cluster.call(
                    id, execute(code, {"monday": str(backup)}, save_all=save_all, host=cluster.nodes[id].host)
                )
    names = re.findall(r"^group (\S+) of", succeed(fill(verify, {"monday": backup})), re.MULTILINE)
    assert {*names} >= {name for name in cluster.layout if id in cluster.serving(name)}
    cluster.kill(*cluster.nodes)
    new = Deployment(cluster.root / "new", random, cluster.network, random.choice(LOGS), cluster.machine)
    new.root.mkdir()
    new.plan(dict.fromkeys(names, (1, 2, 3)))
    new.written = cluster.written
    for id, node in new.nodes.items():
        words = [*fill(restore, {"monday": backup, "data-1": node.directory, "1": id}), "--log", node.log]
        carry_out(cluster, words, node.directory, "holds groups already")
    try:
        await new.start(*new.nodes)
        for name in names:
            await new.check(name, required[name])
    finally:
        new.kill(*new.nodes, keep=False)


# -- recovery


def writes_on(cluster, id, name):
    """Return the acknowledged writes that a stopped node has, in its snapshot or in its log."""
    with reading(cluster.nodes[id].directory) as view:
        for group, record in view.contents.groups.items():
            if record.name == name:
                log = view.load(group)
                terms = {entry.index: entry.term for entry in manual.entries_of(log)}
                first = log.first_index()
                return {ack for ack in cluster.acks[name] if ack.index < first or terms.get(ack.index) == ack.term}
    return set()


async def lose_a_quorum(cluster):
    """Lose half or more of the voters of a group for good, and stop the others; return the survivors."""
    random = cluster.random
    name = random.choice(sorted(cluster.layout))
    voters = sorted(cluster.group(random.choice(cluster.serving(name)), name).members.voters)
    lost = random.sample(voters, random.choice([(len(voters) + 1) // 2] * 2 + [len(voters) - 1]))
    cluster.kill(*lost)
    survivors = [id for id, node in cluster.nodes.items() if id not in lost and node.directory.exists()]
    if random.random() < 0.5:  # they meet, and have the same terms from then on
        cluster.reconnect()
        await cluster.start(*survivors)
        await asyncio.sleep(random.uniform(0, 4))
    cluster.kill(*survivors)
    cluster.reconnect()
    return survivors


def find_verdicts(cluster, survivors, show):
    """Return, by group that has lost its quorum, the node that `show` names and whether it needs a new id."""
    directories = [cluster.nodes[id].directory for id in survivors]
    before = [manual.records(directory) for directory in directories]
    text = succeed(fill(show, {"data-1": directories[0], "data-2": directories[1:]}))
    assert [manual.records(directory) for directory in directories] == before
    verdicts = {one.group: (one.node, one.needs_new_id) for one in compare(directories) if not one.has_quorum}
    if len(survivors) > 1:
        said = re.findall(r"^  pyraft recover \S+data-(\d+) --group=(\w+)( --as)?", text, re.MULTILINE)
        assert {name: (int(id), bool(is_new)) for id, name, is_new in said} == verdicts
    return verdicts


def recover_all_at_once(cluster, verdicts, seen):
    """Use the command without groups if one node has the most of all; return True unless it refuses."""
    id, _ = next(iter(verdicts.values()))
    node = cluster.nodes[id]
    if verdicts != dict.fromkeys(cluster.layout, (id, False)):
        return False
    (line,) = commands(PAGE, "Recover all groups")
    words = fill(line, {"data-1": node.directory})
    choices = compare([node.directory])
    if len({choice.voters for choice in choices}) > 1:
        refuse(words, node.directory, "have different voters")
        seen["refused for different voters"] += 1
        return False
    if any(id not in choice.voters for choice in choices):
        return False
    carry_out(cluster, words, node.directory)
    seen["all groups at once"] += 1
    return True


def recover_under_new_id(cluster, name, id):
    copy, line = commands(PAGE, "Recover under a new id")
    new = cluster.nodes[cluster.add_node([name], via=[id])]
    succeed(fill(copy, {"data-1": cluster.nodes[id].directory, "data-9": new.directory}))
    carry_out(cluster, fill(line, {"data-9": new.directory, "orders": name, "9": new.id}), new.directory)
    return new.id


async def recover(cluster):
    show, explain, do = commands(PAGE, "Compare the survivors", "Recover one group")
    add = code_of(PAGE, "Add a member")
    survivors = await lose_a_quorum(cluster)
    required = {name: set().union(*(writes_on(cluster, id, name) for id in survivors)) for name in cluster.layout}
    verdicts = find_verdicts(cluster, survivors, show)
    recovered = {name: id for name, (id, _) in verdicts.items()}
    if verdicts and cluster.random.random() < 0.5 and recover_all_at_once(cluster, verdicts, cluster.seen):
        verdicts = {}
    for name, (id, needs_new_id) in verdicts.items():
        directory = cluster.nodes[id].directory
        values = {"data-1": directory, "orders": name}
        cluster.seen["under a new id" if needs_new_id else "by group"] += 1
        if needs_new_id:
            refuse(fill(do, values), directory, "under a new id")
            recovered[name] = recover_under_new_id(cluster, name, id)
            survivors.append(recovered[name])
        else:
            refuse(fill(explain, values), directory, "Nothing was changed")
            carry_out(cluster, fill(do, values), directory)
    lost = cluster.nodes.keys() - {*survivors}
    lost -= {id for id in lost if not cluster.nodes[id].directory.exists()}  # new nodes that were not started yet
    await heal(cluster, lost)
    for name, acks in required.items():
        if name in recovered:
            id = recovered[name]
            await cluster.check(name, acks)
            assert cluster.group(id, name).members.ids == {id}, "a change that was under way has gone on"
            new = cluster.add_node([name], via=[id])
            await cluster.start(new)
            await change(cluster, name, add, {'4: "10.0.0.4:9021"': f"{new}: {cluster.nodes[new].address!r}"}, lost)
            assert (await cluster.settled(name)).voters == {id, new}
        if acks:
            await cluster.check(name, acks, may_change=name not in recovered)


# -- the others


async def move(cluster):
    show, line = commands(PAGE, "Store the new addresses")
    cluster.kill(*cluster.nodes)
    cluster.reconnect()
    moved = [node for node in cluster.nodes.values() if node.directory.exists()]
    is_one = cluster.random.random() < 0.25
    for node in cluster.random.sample(moved, 1) if is_one else moved:
        node.address = f"10.0.2.{node.id}:9021"
    for node in cluster.nodes.values():
        node.join = node.join and [other.address for other in moved if other is not node]
    for node in [] if is_one else moved:
        known = re.findall(r"^node (\d+) is at", succeed(fill(show, {"data-1": node.directory})), re.MULTILINE)
        others = [f"{other.id}={other.address}" for other in moved if str(other.id) in known]
        words = fill(line, {"data-1": node.directory, "2=10.1.0.2:9021": others, "3=10.1.0.3:9021": []})
        refuse([*words, "99=10.0.2.99:9021"], node.directory, "node 99 is not known")
        if others:
            carry_out(cluster, words, node.directory)
    await heal(cluster)
    await check_all(cluster)


async def replace(cluster):
    code = code_of(PAGE, "Replace a member")
    await heal(cluster)
    able = [id for id in cluster.layout["orders"] if drawn_states.can_spare(cluster, id)]
    lost = cluster.random.sample(able, min(1, len(able)))
    cluster.kill(*lost)
    for id in lost:
        new = cluster.add_node(cluster.nodes[id].groups)
        await cluster.start(new)
        values = {'4: "10.0.0.4:9021"': f"{new}: {cluster.nodes[new].address!r}", "[3]": f"[{id}]"}
        for name in cluster.nodes[id].groups:
            await change(cluster, name, code, values, lost)
            members = await cluster.settled(name)
            assert (new in members.voters, id in members.ids) == (True, False)
    await check_all(cluster)


async def is_ready(cluster, gate):
    """Return True if the check before a stop succeeds on every node."""
    if len(cluster.running()) < len(cluster.nodes):
        return False
    tasks = [cluster.spawn(id, execute(gate, host=cluster.nodes[id].host)) for id in cluster.nodes]
    outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    assert all(isinstance(outcome, HostError | None) for outcome in outcomes), outcomes
    return not any(outcomes)


async def restart(cluster, between=lambda node: None):
    """A rolling restart. The nodes of a real release beside new ones are in tests/releases."""
    gate, stop = code_of(PAGE, "Check the groups"), code_of(PAGE, "Drain and stop")
    if any(id in cluster.serving(name) for id in cluster.isolated for name in cluster.layout):
        assert not await is_ready(cluster, gate), "the check passes while a member is cut off"
    await heal(cluster)
    voters = {name: (await cluster.settled(name)).voters for name in cluster.layout}
    members = set().union(*voters.values())
    for id in cluster.nodes.keys() - members:  # removed, or never added
        cluster.kill(id)
        del cluster.nodes[id]
    for id in cluster.random.sample(sorted(members), len(members)):
        async with asyncio.timeout(PATIENCE):
            while not await is_ready(cluster, gate):
                await asyncio.sleep(1)
        task = cluster.spawn(id, execute(stop, host=cluster.nodes[id].host))
        await asyncio.wait([task], timeout=cluster.random.choice([cluster.random.uniform(0, 0.1), PATIENCE]))
        if task.done():
            task.result()
        cluster.kill(id)
        for name in (name for name in voters if len(voters[name]) > 2):
            await cluster.write(name)  # a quorum serves meanwhile
        between(cluster.nodes[id])
        await cluster.start(id)
    await check_all(cluster)


async def migrate_log(cluster):
    (line,) = commands(PAGE, "Migrate the log")

    def migrate(node):
        target = cluster.random.choice([log for log in LOGS if log != node.log])
        before = manual.records(node.directory)
        wrong = fill(line, {"sqlite": target, "segments": node.log, "data-1": node.directory})
        refuse(wrong, node.directory, f"holds a log of the kind {node.log}")
        words = fill(line, {"sqlite": node.log, "segments": target, "data-1": node.directory})
        carry_out(cluster, words, node.directory, "it needs no migration")
        assert manual.records(node.directory) == before
        node.log = target

    for node in cluster.nodes.values():  # those that are down still have their lag, or their uncommitted tail
        if node.host is None and node.directory.exists():
            migrate(node)
    await restart(cluster, migrate)


PROCEDURES = {one.__name__: one for one in (restore, restore_all, recover, move, replace, restart, migrate_log)}


def run_seed(procedure, seed, root):
    """Run one procedure; return what it has met. Nine seeds in a row have each log with each state machine."""
    log, machine = LOGS[seed % len(LOGS)], list(MACHINES)[seed // len(LOGS) % len(MACHINES)]

    async def scenario(cluster):
        cluster.seen.update(await drawn_states.draw(cluster))
        await PROCEDURES[procedure](cluster)
        return cluster.seen

    return simulate(scenario, root, f"{procedure} {seed}", log=log, machine=machine)


def main():
    parser = argparse.ArgumentParser(description="Run the manual's procedures from drawn states.")
    parser.add_argument("procedures", nargs="*", default=list(PROCEDURES), help=", ".join(PROCEDURES))
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--minutes", type=float, default=1.0, help="0 runs the first seed only")
    parser.add_argument("--verbose", action="store_true", help="print the logs of the nodes")
    given = parser.parse_args()
    logging.basicConfig(level=logging.INFO if given.verbose else logging.CRITICAL)
    end, seen, failed = time.monotonic() + 60 * given.minutes, Counter(), []
    for seed in count(given.first):
        for procedure in given.procedures:
            if seed != given.first and time.monotonic() >= end:
                break
            try:
                with tempfile.TemporaryDirectory() as root:
                    seen += run_seed(procedure, seed, Path(root))
            except Exception:
                failed.append(f"{procedure} --first {seed}")
                print(f"\nFAILED: {failed[-1]}\n{traceback.format_exc()}")
        print(f"\rseed {seed}: {len(failed)} failed", end="", flush=True)
        if time.monotonic() >= end:
            break
    print(f"\n{dict(seen)}", *failed, sep="\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
