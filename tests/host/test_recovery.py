"""The offline commands `move`, `recover` and `show`, which work on the data directories of stopped nodes."""

from __future__ import annotations

from pathlib import Path

import pytest
from real_hosts import Cluster, cluster, free_addresses, run
from waiting import until

from pyraft.disk.interface import Admission, GroupRecord, Write
from pyraft.host import Host, HostOptions, recovery
from pyraft.host.__main__ import main
from pyraft.host.log.offline import changing
from pyraft.host.membership import Context
from pyraft.host.recovery import Recovered, move, recover, show
from raftpb import ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, encode_conf_change_v2

LEARN = ConfChangeType.ConfChangeAddLearnerNode


async def stopped(tmp_path: Path, writes: int = 5, size: int = 3) -> Cluster:
    """A cluster that has served and is stopped now."""
    nodes = Cluster(tmp_path, size, spare=2)
    for id in nodes.founders:
        await nodes.start(id, "main")
    for number in range(writes):
        await nodes.group(1 + number % size).propose(b"%d" % number)
    for id in nodes.founders:
        await nodes.group(id).read()
    for id in nodes.founders:
        await nodes.stop(id)
    return nodes


def append(directory: Path, type: EntryType, data: bytes) -> None:
    """Append an entry to the log of the only group of a node that is stopped."""
    with changing(directory) as store:
        (group,) = store.groups
        log = store.load(group)
        entry = Entry(type, log.term(log.last_index()), log.last_index() + 1, data)
        with store.transaction(sync=True) as transaction:
            transaction.add(Write(group, [entry]))


@pytest.mark.slow
def test_peers_learn_the_new_address_of_one_restarted_node(tmp_path: Path) -> None:
    async def scenario() -> None:
        nodes = await stopped(tmp_path)
        try:
            (moved,) = free_addresses(1)
            await nodes.start(1, "main")
            await nodes.start(2, "main")
            await nodes.start(3, "main", advertise=moved)
            assert await nodes.group(3).propose(b"x") == b"6"
            await until(lambda: nodes.hosts[1].addresses_of(3).address == moved)
            await until(lambda: nodes.hosts[1].reachable() == {1, 2, 3})
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.slow
def test_move_command_lets_a_cluster_restart_with_all_addresses_changed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:

    async def scenario() -> None:
        nodes = await stopped(tmp_path)
        try:
            new = dict(enumerate(free_addresses(3), 1))
            for id in nodes.founders:
                assert main(["move", str(tmp_path / str(id)), *(f"{one}={at}" for one, at in new.items())]) == 0
            for id in nodes.founders:
                await nodes.start(id, "main", advertise=new[id])
            assert await nodes.group(2).propose(b"x") == b"6"
        finally:
            await nodes.close()

    run(scenario())
    assert "start each node with its own new address" in capsys.readouterr().out


@pytest.mark.long
def test_recover_makes_a_survivor_the_only_voter_and_old_members_are_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        nodes = await stopped(tmp_path)
        directory = str(tmp_path / "2")
        try:
            assert main(["recover", directory]) == 1  # says what may be lost, and does nothing
            assert "Nothing was changed" in capsys.readouterr().out
            assert main(["recover", directory, "--yes"]) == 0
            assert "group main: this node is the only voter; removed 1, 3" in capsys.readouterr().out
            await nodes.start(2, "main")
            assert await nodes.group(2).propose(b"alone") == b"6"
            await nodes.start(4, "main", join=[nodes.addresses[2]])
            await nodes.group(2).change(add={4: nodes.addresses[4]})
            assert await nodes.group(4).propose(b"two") == b"7"
            # The old quorum returns: it is another cluster now, and refused on both sides.
            await nodes.start(1, "main")
            await until(lambda: sum("two clusters" in record.message for record in caplog.records) >= 2)
            assert nodes.hosts[2].reachable() == {2, 4}
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.slow
def test_recover_abandons_a_pending_membership_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Make `recover` read the log in several parts.
    monkeypatch.setattr(recovery, "_PAGE_BYTES", 1)

    async def scenario() -> None:
        async with cluster(tmp_path, "main", spare=1) as nodes:
            await nodes.group(1).change(add={4: nodes.addresses[4]}, wait=False)  # node 4 never starts
            await until(lambda: 4 in nodes.group(3).members.learners)
            for id in nodes.founders:
                await nodes.stop(id)
            (done,) = recover(tmp_path / "3")
            assert (done.name, done.removed) == ("main", (1, 2, 4))
            await nodes.start(3, "main")
            assert await nodes.group(3).propose(b"x") == b"1"
            members = nodes.group(3).members
            assert members.goal is None
            assert members.ids == {3}

    run(scenario())


@pytest.mark.slow
def test_recover_refuses_a_node_that_is_about_to_leave_the_group(tmp_path: Path) -> None:
    """After a loss of quorum, `recover` makes one surviving node the only voter. Here the chosen node's log ends with a
    membership change that removes this very node. Once recovered, it would apply that change and leave the group for
    good, making the last copy of the log useless. `recover` must refuse this node and change nothing.
    """

    async def scenario() -> None:
        await stopped(tmp_path)
        swap = (ConfChangeSingle(ConfChangeType.ConfChangeRemoveNode, 1), ConfChangeSingle(LEARN, 2))
        data = encode_conf_change_v2(ConfChangeV2(swap, context=Context(3).encode()))
        append(tmp_path / "1", EntryType.EntryConfChangeV2, data)
        before = show(tmp_path / "1")
        with pytest.raises(ValueError, match="about to leave group main: choose another survivor"):
            recover(tmp_path / "1")
        assert show(tmp_path / "1") == before
        (done,) = recover(tmp_path / "3")
        assert done.removed == (1, 2)

    run(scenario())


@pytest.mark.slow
def test_recover_makes_a_survivor_the_only_member_even_if_its_log_ends_in_a_joint_configuration(tmp_path: Path) -> None:
    """After a loss of quorum, `recover` makes one surviving node the only voter by removing all others. Here node 1
    survives, and its log ends in a joint configuration that replaces node 2 with node 4. Leaving that configuration
    already removes node 2, so `recover` must not remove it again. Node 1 must then serve as the only member.
    """

    async def scenario() -> None:
        nodes = await stopped(tmp_path)
        swap = (
            ConfChangeSingle(ConfChangeType.ConfChangeRemoveNode, 2),
            ConfChangeSingle(ConfChangeType.ConfChangeAddNode, 4),
        )
        data = encode_conf_change_v2(ConfChangeV2(swap, context=Context(3).encode()))
        append(tmp_path / "1", EntryType.EntryConfChangeV2, data)
        (done,) = recover(tmp_path / "1")
        assert done.removed == (2, 3, 4)
        try:
            await nodes.start(1, "main")
            assert await nodes.group(1).propose(b"alone") == b"6"
            assert nodes.group(1).members.ids == {1}
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.slow
def test_recover_skips_a_group_whose_only_voter_is_this_node(tmp_path: Path) -> None:
    async def scenario() -> None:
        await stopped(tmp_path, size=1)
        done: list[Recovered] = recover(tmp_path / "1")
        assert done == []

    run(scenario())


@pytest.mark.slow
def test_show_prints_the_node_its_peers_and_its_groups(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async def scenario() -> None:
        await stopped(tmp_path)

    run(scenario())
    assert main(["show", str(tmp_path / "1")]) == 0
    text = capsys.readouterr().out
    assert "node 1, started 1 times" in text
    assert "node 3 is at 127.0.0.1:" in text
    assert "group main: term 2, entries 1 to" in text


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["show", "nowhere"], "nowhere"),
        (["move", "1", "7=127.0.0.1:1"], "node 7 is not known"),
        (["move", "1", "2=0.0.0.0:1"], "that other nodes can reach"),
        (["move", "1", "two=h:1"], "expected the id of a node"),
    ],
    ids=["no directory", "a stranger", "an address that is none", "an id that is none"],
)
def test_show_and_move_with_invalid_arguments_fail_and_change_nothing(
    arguments: list[str], reason: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def scenario() -> None:
        await stopped(tmp_path, writes=1, size=2)

    run(scenario())
    before = show(tmp_path / "1")
    assert main([arguments[0], str(tmp_path / arguments[1]), *arguments[2:]]) == 1
    assert reason in capsys.readouterr().err
    assert show(tmp_path / "1") == before
    assert not (tmp_path / "nowhere").exists()


def test_show_and_move_refuse_the_directory_of_a_running_node(tmp_path: Path) -> None:
    async def scenario() -> None:
        nodes = Cluster(tmp_path, 1)
        try:
            await nodes.start(1, "main")
            assert main(["show", str(tmp_path / "1")]) == 1
            with pytest.raises(Exception, match="is locked by process"):
                move(tmp_path / "1", {1: "127.0.0.1:1"})
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.parametrize("is_let_in", [False, True])
def test_recover_refuses_a_data_directory_without_log_entries(tmp_path: Path, is_let_in: bool) -> None:
    """`recover` rebuilds a cluster from one surviving node's data directory. With a directory that has no log entries,
    it would create a cluster without members and seem to succeed, so it must refuse.
    """
    own, other = free_addresses(2)

    async def wait_to_join() -> None:
        host = await Host.open(HostOptions(cluster="waits", node=4, join=[other], listen=own, data_dir=tmp_path))
        await host.close()

    run(wait_to_join())
    if is_let_in:
        with changing(tmp_path) as store, store.transaction(sync=True) as transaction:
            transaction.add(Admission("c" * 32))
            transaction.add(GroupRecord(1, "waits", 0))
    before = show(tmp_path)
    with pytest.raises(ValueError, match="has no data"):
        recover(tmp_path)
    assert main(["recover", str(tmp_path), "--yes"]) != 0
    assert show(tmp_path) == before
