"""What an operator does to the stopped cluster, by the command `pyraft`. The cluster was settled before it stopped."""

import io
import re
import shutil
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import replace

import pytest

from pyraft.__main__ import main
from pyraft.disk.identity import group_number
from pyraft.host import BlockingHost, DataDirectoryError
from rafttest.host_sim.calls import GroupFacts

from .cluster import GROUP
from .nodes import LOGS


def pyraft(cluster, *arguments, codes=(0,)):
    """Run the command, and return what it prints."""
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
        code = main([str(argument) for argument in arguments])
    cluster.note(f"pyraft {' '.join(map(str, arguments))}: {code}")
    assert code in codes, output.getvalue()
    return output.getvalue()


def _members(cluster):
    return [cluster.nodes[id] for id in sorted(cluster.groups[GROUP].members.ids)]


def show(cluster, random):
    """All voters have a quorum."""
    text = pyraft(cluster, "show", *(node.data for node in _members(cluster)))
    assert f"group {GROUP}: term" in text
    assert not re.search(f"group {GROUP} .* has lost its quorum", text), text


def move(cluster, random):
    """All nodes get other ports at once."""
    for node in cluster.nodes.values():
        node.take_ports()
    for node in cluster.nodes.values():
        known = {int(id) for id in re.findall(r"^node (\d+) is at", pyraft(cluster, "show", node.data), re.MULTILINE)}
        addresses = [f"{id}={other.address}" for id, other in cluster.nodes.items() if id in known | {node.id}]
        pyraft(cluster, "move", node.data, *addresses)


def migrate(cluster, random):
    for node in random.sample(_members(cluster), min(2, len(_members(cluster)))):
        target = random.choice([kind for kind in LOGS if kind != node.log])
        pyraft(cluster, "migrate-log", "--from", node.log, "--to", target, node.data)
        node.log = target


def recover(cluster, random):
    """All nodes but one are lost. It goes on with the groups of which it is a member."""
    survivor = random.choice(_members(cluster))
    names = [name for name in cluster.owed() if survivor.id in cluster.groups[name].members.ids]
    others = [node.data for node in _members(cluster) if node is not survivor]
    pyraft(cluster, "show", survivor.data, *others[:1])
    groups = [f"--group={name}" for name in names] if len(cluster.groups) > 1 or random.random() < 0.5 else []
    pyraft(cluster, "recover", survivor.data, *groups, codes=(1,))
    pyraft(cluster, "recover", survivor.data, *groups, "--yes")
    for id in cluster.nodes.keys() - {survivor.id}:
        cluster.retire(id)
    cluster.lost = cluster.groups.keys() - {*names}
    for name, facts in cluster.groups.items():
        facts.needed = {survivor.id} if name in names else set()


def restore(cluster, random):
    """All nodes are lost. New ones begin with the backup of the first group."""
    backup = cluster.directory / "backup"
    whole = pyraft(cluster, "verify", backup).partition("is whole")[2]
    torn = cluster.directory / "torn"
    torn.write_bytes(_damaged(backup.read_bytes(), random))
    said = pyraft(cluster, "verify", torn, codes=(0, 1))  # an archive has padding
    assert said.startswith("pyraft: ") or said.endswith(f"is whole{whole}")
    for id in list(cluster.nodes):
        cluster.retire(id)
    nodes = [cluster.add_node() for _ in range(random.choice((1, 3)))]
    cluster.founders = {node.id: node.address for node in nodes}
    for node in nodes:
        founders = [f"{id}={address}" for id, address in cluster.founders.items()]
        pyraft(
            cluster, "restore", backup, node.data, "--name=drawn", f"--node={node.id}", f"--log={node.log}", *founders
        )
    cluster.groups, cluster.lost = {GROUP: GroupFacts(cluster.founders)}, set()
    cluster.histories = {GROUP: cluster.histories[GROUP]}


def lose_state(cluster, random):
    """One member loses its state or its snapshots, or they are damaged. It gets them from the others."""
    node = random.choice(_members(cluster))
    if not cluster.groups[GROUP].members.voters - {node.id}:
        return
    shutil.rmtree(node.state_directory(GROUP), ignore_errors=True)
    for folder in (node.data / "snapshots").glob(str(group_number(GROUP))):
        cluster.count("snapshots damaged")
        files = sorted(file for file in folder.rglob("*") if file.is_file() and file.stat().st_size)
        if random.random() < 0.3:
            shutil.rmtree(folder)
            continue
        for file in random.sample(files, (len(files) + 1) // 2):
            damaged = _damaged(file.read_bytes(), random)
            file.unlink()  # it may have other names
            file.write_bytes(damaged)


def read_damaged_copies(cluster, random):
    """Whatever is damaged in a copy of a directory, the commands work or refuse it in one line."""
    node, copy = random.choice(_members(cluster)), cluster.directory / "copy"
    for _ in range(6):
        shutil.copytree(node.data, copy)
        file = random.choice(sorted(one for one in copy.rglob("*") if one.is_file() and one.stat().st_size))
        cluster.note(f"damage {file}")
        if random.random() < 0.2:
            file.unlink()
        else:
            file.write_bytes(_damaged(file.read_bytes(), random))
        target = random.choice([kind for kind in LOGS if kind != node.log])
        pyraft(cluster, "show", copy, codes=(0, 1))
        pyraft(cluster, "readmit", copy, "--yes", codes=(1,))
        pyraft(cluster, "migrate-log", "--from", node.log, "--to", target, copy, codes=(0, 1))
        pyraft(cluster, "recover", copy, f"--group={GROUP}", "--as=900", "--yes", codes=(0, 1))
        shutil.rmtree(copy)


def start_wrongly(cluster, random):
    """A start with another node's directory, cluster or kind of log, or beside a running node, is refused."""
    node = random.choice(_members(cluster))
    options, before = node.options(), pyraft(cluster, "show", node.data)
    other_log = random.choice([kind for kind in LOGS if kind != node.log])
    for wrong in ({"node": 900, "founders": {}}, {"cluster": "another"}, {"log": other_log}):
        with pytest.raises(DataDirectoryError):
            BlockingHost(replace(options, **wrong)).close()
    assert pyraft(cluster, "show", node.data) == before
    with BlockingHost(options):
        with pytest.raises(DataDirectoryError):
            BlockingHost(options).close()
        pyraft(cluster, "migrate-log", "--from", node.log, "--to", other_log, node.data, codes=(1,))


def _damaged(data, random):
    """Return `data` cut short, or with one byte changed, before the zeros that it may end with."""
    at = random.randrange(len(data.rstrip(b"\0")) or 1)
    return data[:at] if random.random() < 0.3 else data[:at] + bytes([data[at] ^ 0x55]) + data[at + 1 :]


OPERATIONS = (show, move, migrate, lose_state, read_damaged_copies, start_wrongly, recover, restore)
GOING_BACK = (recover, restore)
"""These lose what was applied since the cluster was settled, as they are documented to."""
