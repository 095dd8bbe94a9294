"""Tests recovery from a lost quorum: the choice of a survivor, what `recover` changes, and fencing of old members."""

import asyncio
import json
import shutil

import pytest
from deployment import LOGS, MACHINES, simulate
from manual import records, refuse, run, succeed

from examples.raftexample.ctl import main as ctl
from pyraft.disk.interface import Write
from pyraft.host import RemovedError
from pyraft.host.log.offline import changing, reading
from pyraft.host.membership import Context
from pyraft.host.recovery import readmit, recover, show
from pyraft.host.survivors import compare
from raftpb import ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, HardState, encode_conf_change_v2

ADD, REMOVE = ConfChangeType.ConfChangeAddNode, ConfChangeType.ConfChangeRemoveNode
KINDS = list(zip(LOGS, MACHINES, strict=True))


def place(cluster, id):
    return cluster.nodes[id].directory


def command(*words):
    return ["pyraft", *map(str, words)]


async def lead(cluster, id, name):
    await cluster.call(id, cluster.group(id, name).transfer(id, seconds=30))
    assert await cluster.begin_write(id, name)


async def stop_all(cluster):
    """Stop the nodes when each has all entries, and has written that they are committed."""
    await asyncio.sleep(1)
    for id in cluster.running():
        await cluster.call(id, cluster.nodes[id].host.close())
    cluster.kill(*cluster.nodes)


def append(directory, *, terms=(0,), change=(), is_committed=False):
    """Append to the only log of a stopped node an entry for each of `terms`, which count from its last term."""
    with changing(directory) as store:
        (group,) = store.groups
        log = store.load(group)
        last, state = log.last_index(), log.initial_state()[0]
        type = EntryType.EntryConfChangeV2 if change else EntryType.EntryNormal
        steps = tuple(ConfChangeSingle(*step) for step in change[1:])
        data = encode_conf_change_v2(ConfChangeV2(steps, context=Context(change[0]).encode())) if change else b""
        entries = [Entry(type, log.term(last) + term, index, data) for index, term in enumerate(terms, last + 1)]
        commit = entries[-1].index if is_committed else state.commit
        store.commit([Write(group, entries, HardState(state.term + 5, 0, commit))])


@pytest.mark.long
@pytest.mark.parametrize("log", LOGS)
def test_survivor_with_the_highest_last_term_is_chosen_over_a_longer_log(log, tmp_path):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3, 4, 5]})
        await lead(cluster, 1, "g")
        cluster.isolate(1)
        for _ in range(20):
            cluster.begin_write(1, "g")
            await asyncio.sleep(0.02)
        cluster.kill(1)
        await cluster.write("g", 3)
        await lead(cluster, 2, "g")
        cluster.kill(3, 4, 5)
        cluster.reconnect()
        await asyncio.sleep(4)  # node 2 steps down
        await cluster.start(1)
        await asyncio.sleep(4)
        assert cluster.group(1, "g").term == cluster.group(2, "g").term
        cluster.kill(1, 2)
        ends = [show(place(cluster, id)).rpartition("last entry: term ")[2].split(", index ") for id in (1, 2)]
        (old_term, longer), (new_term, shorter) = ([*map(int, end)] for end in ends)
        assert (old_term < new_term, longer > shorter) == (True, True)
        text = succeed(command("show", place(cluster, 1), place(cluster, 2)))
        assert f"has lost its quorum; node 2 is furthest ahead, at entry {shorter} of term {new_term}" in text
        succeed([*text.splitlines()[-1].split(), "--yes"])
        await cluster.start(2)
        await cluster.check("g", cluster.acks["g"])

    simulate(scenario, tmp_path, log=log)


@pytest.mark.slow
def test_recovery_does_not_choose_a_survivor_that_lacks_a_committed_entry(tmp_path):
    """Two nodes survive a loss of quorum. Node 2 has uncommitted entries of a later term, but lacks an entry that node
    1 knows to be committed. Recovery must therefore continue from node 1's log, despite its lower last term.
    """

    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3, 4, 5]})
        await stop_all(cluster)
        append(place(cluster, 1), is_committed=True)
        append(place(cluster, 2), terms=(1, 1))
        assert [choice.node for choice in compare([place(cluster, 2), place(cluster, 1)])] == [1]

    simulate(scenario, tmp_path)


@pytest.mark.long
def test_recovery_chooses_the_survivor_with_the_most_up_to_date_log_separately_for_each_group(tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3, 4, 5], "b": [1, 2, 3, 4, 5], "c": [1, 2, 3]})
        for away, name in ((2, "a"), (1, "b")):
            await cluster.call(away, cluster.nodes[away].host.close_group(name))
            await cluster.write(name, 3)
        await stop_all(cluster)
        both = [place(cluster, 1), place(cluster, 2)]
        assert [(one.group, one.node) for one in compare(both)][:2] == [("a", 1), ("b", 2)]
        assert [one.has_quorum for one in compare(both)] == [False, False, True]
        recover(both[0], ["a"])
        assert [one.has_quorum for one in compare(both)] == [True, False, True], "a must not be recovered twice"
        recover(both[1], ["b"])
        await cluster.start(1, 2)
        for name, acks in cluster.acks.items():
            await cluster.check(name, list(acks))

    simulate(scenario, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(("log", "machine"), KINDS)
def test_recovering_one_group_leaves_the_voters_and_writes_of_the_nodes_other_group_intact(log, machine, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3], "b": [1, 4, 5]})
        await asyncio.sleep(1)
        cluster.kill(1, 2, 3)
        directory = place(cluster, 1)
        refuse(command("recover", directory, "--yes"), directory, "a: voters 1, 2, 3; b: voters 1, 4, 5")
        refuse(command("recover", directory, "--group", "a", "--group", "c", "--yes"), directory, "has no group 'c'")
        await cluster.write("b", 3)
        assert [one.name for one in recover(str(directory), ["a"])] == ["a"]
        before = records(directory)
        assert recover(directory, ["a"]) == []
        assert records(directory) == before
        await cluster.start(1)
        for name, acks in cluster.acks.items():
            await cluster.check(name, list(acks))
        assert [cluster.group(1, name).members.voters for name in "ab"] == [{1}, {1, 4, 5}]

    simulate(scenario, tmp_path, log=log, machine=machine)


@pytest.mark.long
def test_member_dropped_by_a_recovery_gets_removed_error_and_keeps_its_other_groups(tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3, 4], "b": [1, 2]})
        await stop_all(cluster)
        recover(place(cluster, 1), ["a"])
        await cluster.start(1, 2)
        await asyncio.sleep(40)
        with pytest.raises(RemovedError):
            await cluster.call(2, cluster.group(2, "a").read())
        assert await cluster.begin_write(2, "b")

    simulate(scenario, tmp_path)


@pytest.mark.long
def test_old_group_leader_unknown_to_the_recovered_node_cannot_depose_it_with_a_higher_term(tmp_path):
    """While node 1 is down, node 4 joins its group and becomes leader in a higher term. Node 1 is then forcibly
    recovered as the group's only member, and elects itself. Node 4 knows nothing of the recovery, and still treats node
    1 as its follower. Node 1 must remain leader despite node 4's higher term, and stop node 4.
    """

    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        await asyncio.sleep(1)
        required = list(cluster.acks["g"])
        cluster.kill(1)
        await cluster.start(cluster.add_node(["g"]))
        await cluster.write("g")
        await cluster.call(2, cluster.group(2, "g").change(add={4: cluster.address(4)}))
        for id in (2, 3, 2, 4):
            await lead(cluster, id, "g")
        for id in (2, 3):
            cluster.network.cut |= {(1, id), (id, 1)}
        recover(place(cluster, 1), ["g"])
        await cluster.start(1)
        await asyncio.sleep(10)
        group = cluster.group(1, "g")
        assert (group.leader, cluster.group(4, "g").is_removed) == (1, True)
        assert group.term < cluster.group(4, "g").term
        cluster.kill(2, 3, 4)
        await cluster.check("g", required)

    simulate(scenario, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("groups", [None, ["g"]])
@pytest.mark.parametrize("remove", [[2, 3], [1, 2, 3]])
def test_recovery_cancels_a_membership_change_that_has_not_begun(groups, remove, tmp_path):
    """A group of nodes 1, 2 and 3 records a request to add a new node and to remove at least nodes 2 and 3. All three
    die before any member is added or removed. A forced recovery of node 1 drops nodes 2 and 3, which alone would leave
    the request pending. The recovery must also cancel the request, so that node 1 stays the only member.
    """

    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        await lead(cluster, 1, "g")
        new = cluster.add_node(["g"])
        change = cluster.group(1, "g").change(add={new: cluster.address(new)}, remove=remove, wait=False)
        members = await cluster.call(1, change)
        cluster.kill(1, 2, 3)
        assert (members.goal is not None, members.ids) == (True, {1, 2, 3})
        assert recover(place(cluster, 1), groups)[0].removed == (2, 3)
        await cluster.start(1, new)
        await asyncio.sleep(10)
        members = cluster.group(1, "g").members
        assert (members.goal, members.ids) == (None, {1})
        await cluster.check("g", cluster.acks["g"])

    simulate(scenario, tmp_path)


@pytest.mark.parametrize("groups", [None, ["g"]])
def test_recovery_commits_a_pending_removal_of_the_other_voter(groups, tmp_path):
    """A group of two stops while node 1's log ends with an uncommitted entry that removes node 2. Node 1 cannot commit
    that entry without node 2, so it has no quorum alone. A forced recovery is then run on node 1. It must remove node
    2, although the log already appears to do so.
    """

    async def scenario(cluster):
        await cluster.found({"g": [1, 2]})
        await stop_all(cluster)
        append(place(cluster, 1), change=(2, (REMOVE, 2)))
        assert not compare([place(cluster, 1)])[0].has_quorum
        assert [one.removed for one in recover(place(cluster, 1), groups)] == [(2,)]
        await cluster.start(1)
        await cluster.check("g", cluster.acks["g"])

    simulate(scenario, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(("log", "machine"), KINDS)
def test_survivor_whose_log_holds_its_own_removal_can_be_recovered_only_under_a_new_id(log, machine, tmp_path):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        await stop_all(cluster)
        old = place(cluster, 1)
        append(old, change=(3, (REMOVE, 1), (ADD, 7)))
        assert "--group=g --as NEW_ID" in succeed(command("show", old, place(cluster, 2)))
        refuse(command("recover", old, "--group", "g", "--yes"), old, "under a new id (--as ID)")
        for used in (2, 7):
            refuse(command("recover", old, "--as", used, "--yes"), old, "has never used")
        new = cluster.nodes[cluster.add_node(["g"], via=[1])]
        shutil.copytree(old, new.directory)
        succeed(command("recover", new.directory, "--group", "g", "--as", new.id, "--yes"))
        await cluster.start(new.id, cluster.add_node(["g"], via=[new.id]))
        await cluster.write("g")
        await cluster.call(4, cluster.group(4, "g").change(add={5: cluster.address(5)}))
        await cluster.check("g", cluster.acks["g"])
        assert cluster.group(5, "g").members.ids == {4, 5}

    simulate(scenario, tmp_path, log=log, machine=machine)


@pytest.mark.long
def test_survivor_with_a_damaged_snapshot_is_refused_until_it_fetches_one_from_a_peer(tmp_path):
    """A forced recovery from quorum loss makes one node the only member. If that node's snapshot is damaged, no peer
    would be left to send an intact one, so `recover` must refuse.
    """

    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3, 4, 5]})
        for id in (1, 2):
            await cluster.history(id, "g")
        await asyncio.sleep(1)
        await cluster.call(1, cluster.group(1, "g").snapshot())
        await stop_all(cluster)
        directory = place(cluster, 1)
        for file in directory.glob("snapshots/*/*/machine/*"):
            file.write_bytes(b"?" * file.stat().st_size)
        refuse(command("recover", directory, "--yes"), directory, "Start this node beside another survivor")
        await cluster.start(2, 1)
        cluster.kill(1, 2)
        recover(directory)
        await cluster.start(1)
        await cluster.check("g", cluster.acks["g"])

    simulate(scenario, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("log", LOGS)
def test_show_command_and_unconfirmed_recover_command_modify_no_file(log, tmp_path):
    async def scenario(cluster):
        await cluster.found({"line\nend \x1b[0m": [1, 2]})
        cluster.kill(1, 2)

    def files():
        paths = (path for path in tmp_path.rglob("*") if path.is_file())
        return {path: path.read_bytes() for path in paths if path.name != "raft.lock"}

    simulate(scenario, tmp_path, log=log)
    before = files()
    texts = [succeed(command("show", tmp_path / "data-1", f" {tmp_path}/data-2\r"))]
    texts.append(run(command("recover", tmp_path / "data-1")).text)
    assert files() == before
    assert all("group line\\nend \\x1b[0m" in text and "\x1b" not in text for text in texts)


@pytest.mark.slow
def test_show_command_refuses_directories_of_different_clusters_or_two_copies_of_one_node(tmp_path):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        await stop_all(cluster)

    simulate(scenario, tmp_path)
    one, two, three = (tmp_path / f"data-{id}" for id in (1, 2, 3))
    shutil.copytree(one, tmp_path / "copy")
    refuse(command("show", one, tmp_path / "copy"), one, "are both data directories of node 1")
    recover(three)
    refuse(command("show", one, three), one, "different clusters")
    recover(one, ["g"])
    recover(two, ["g"])
    refuse(command("show", one, two), one, "more than one group named g")


@pytest.mark.long
@pytest.mark.parametrize("seconds", [1, 60])
def test_old_majority_that_restarts_after_a_forced_recovery_accepts_no_writes(seconds, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3], "b": [1, 4, 5]})
        await stop_all(cluster)
        recover(place(cluster, 1), ["a"])
        await cluster.start(1, 4, 5)
        await asyncio.sleep(seconds)
        await cluster.start(2, 3)
        await asyncio.sleep(10)
        assert [await cluster.begin_write(id, "a") for id in (1, 2, 3)] == [True, False, False]
        await cluster.check("a", cluster.acks["a"])

    simulate(scenario, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("is_replaced", [True, False])
def test_old_majority_that_returns_late_is_stopped_and_can_go_back_to_its_writes(is_replaced, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        cluster.kill(1)
        await cluster.write("a", 2)
        await stop_all(cluster)
        recover(place(cluster, 1), ["a"])
        for _ in range(2):  # The second start reads what the running node has stored.
            cluster.kill(1)
            await cluster.start(1)
            await asyncio.sleep(60)
        await cluster.start(2, 3)
        term = cluster.group(2, "a").term
        assert [await cluster.begin_write(id, "a") for id in (2, 3)] == [False, False]
        assert cluster.group(2, "a").term == term, "the note has come only during their election"
        assert cluster.group(2, "a").is_removed

        await stop_all(cluster)
        for id in (2, 3):
            readmit(place(cluster, id))
        await cluster.start(2, 3)
        await cluster.check("a", cluster.acks["a"])
        if is_replaced:
            await cluster.call(2, cluster.group(2, "a").change(remove={1}, seconds=30))
        assert await cluster.begin_write(2, "a")

        await cluster.start(1)  # the wrong way: it stops the others, or serves beside them
        await asyncio.sleep(10)
        assert [await cluster.begin_write(id, "a") for id in (1, 2)] == [True, is_replaced]

    simulate(scenario, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("is_added_again", [False, True])
def test_lost_node_that_returns_late_suspends_a_recovered_old_copy_only_as_a_member(is_added_again, tmp_path):
    """Node 2 accepts the copy, until node 3 has told it of a later start of the original."""

    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await stop_all(cluster)
        shutil.copytree(place(cluster, 1), tmp_path / "copy")
        for _ in range(2):
            await cluster.start(1, 3)
            await cluster.write("a")
            await stop_all(cluster)
        cluster.nodes[1].directory = tmp_path / "copy"
        recover(place(cluster, 1), ["a"])
        for id, seconds in ((1, 60), (2, 5), (3, 5)):
            await cluster.start(id)
            await asyncio.sleep(seconds)
        if is_added_again:
            cluster.nodes[1].host.add_node(2, cluster.address(2))
        cluster.kill(2)
        await cluster.start(2)
        await asyncio.sleep(10)
        assert await cluster.begin_write(1, "a") is not is_added_again

    simulate(scenario, tmp_path)


@pytest.mark.long
def test_dropped_node_can_join_another_group_and_stays_out_of_the_recovered_one(tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3], "b": [1]})
        await stop_all(cluster)
        recover(place(cluster, 1), ["a"])
        await cluster.start(1)
        await asyncio.sleep(60)
        cluster.nodes[2].groups.append("b")
        await cluster.start(2, 3)
        await cluster.call(1, cluster.group(1, "b").change(add={2: cluster.address(2)}, seconds=30))
        await asyncio.sleep(60)
        assert [await cluster.begin_write(2, name) for name in "ab"] == [False, True]
        await cluster.check("b", cluster.acks["b"])

    simulate(scenario, tmp_path)


@pytest.mark.slow
def test_dropped_nodes_are_stored_in_the_table_of_nodes(tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 3], "b": [1, 2], "c": [1, 4]})
        await stop_all(cluster)

    simulate(scenario, tmp_path)
    for name in "ab":
        recover(tmp_path / "data-1", [name])
    with reading(tmp_path / "data-1") as view:
        table = json.loads(view.contents.nodes)
    assert (table["format"], table["dropped"]) == (1, [2, 3])


@pytest.mark.long
def test_recovering_a_removed_node_advises_a_new_id_and_succeeds_with_one(tmp_path, capsys):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        await stop_all(cluster)
        old = place(cluster, 1)
        append(old, change=(3, (REMOVE, 1)), is_committed=True)
        before = show(old)
        assert ctl(["recover", str(old), "--yes"]) == 1
        assert "pyraft recover --as" in capsys.readouterr().err
        assert show(old) == before

        said = succeed(command("recover", old, "--yes"))
        assert ("--as ID" in said, "done;" in said) == (True, False)
        assert show(old) != before  # It is a new cluster, in which a program may open new groups.

        new = cluster.nodes[cluster.add_node(["g"], via=[1])]
        shutil.copytree(old, new.directory)
        assert "done;" in succeed(command("recover", new.directory, "--as", new.id, "--yes"))
        await cluster.start(new.id)
        await cluster.check("g", cluster.acks["g"])

    simulate(scenario, tmp_path)


@pytest.mark.long
def test_ctl_recovers_a_node_that_was_removed_from_only_one_of_its_groups(tmp_path, capsys):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3], "h": [1, 2, 3]})
        await cluster.call(2, cluster.group(2, "g").change(remove=[1]))
        await stop_all(cluster)
        assert ctl(["recover", str(place(cluster, 1)), "--yes"]) == 0
        said = capsys.readouterr().out
        assert ("group g" in said, "group h" in said, "done;" in said) == (False, True, True)

    simulate(scenario, tmp_path)
