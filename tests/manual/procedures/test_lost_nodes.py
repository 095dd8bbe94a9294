"""A recovered node stops the nodes that it has replaced. They remember that, and `readmit` is the way back."""

import asyncio
import json
import shutil
from types import SimpleNamespace

import pytest
from deployment import Notes, simulate
from manual import commands, fill, refuse, run, succeed

from pyraft.admin.health import Health
from pyraft.disk.interface import NodesRecord
from pyraft.disk.transaction import needs_sync
from pyraft.host import HostError
from pyraft.host.log.offline import changing
from pyraft.host.net.nodes import NodeTable
from pyraft.host.recovery import readmit, recover, show
from pyraft.host.survivors import compare

pytestmark = pytest.mark.slow
both_ways = pytest.mark.parametrize("groups", [None, ["a"]], ids=["all groups", "by name"])
MARK = "in the groups that node 1 has recovered without it"


def place(cluster, id):
    return cluster.nodes[id].directory


async def stop_all(cluster):
    await asyncio.sleep(1)
    cluster.kill(*cluster.nodes)


async def writes(cluster, name, *ids):
    return [await cluster.begin_write(id, name) for id in ids]


async def recover_and_tell(cluster, groups, *lost):
    """Recover node 1, and let the `lost` nodes reach it."""
    await stop_all(cluster)
    recover(place(cluster, 1), groups)
    await cluster.start(1, *lost)
    await asyncio.sleep(3)


@both_ways
def test_lost_nodes_stay_stopped_after_a_restart_without_the_recovered_node(groups, tmp_path, caplog):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3], "b": [2, 3]})
        await recover_and_tell(cluster, groups, 2, 3)
        assert await writes(cluster, "a", 1, 2, 3) == [True, False, False]
        await stop_all(cluster)
        caplog.clear()
        await cluster.start(2, 3)
        term = cluster.group(2, "a").term
        assert await writes(cluster, "a", 2, 3) == [False, False]
        await cluster.check("b", cluster.acks["b"])
        assert cluster.group(2, "a").term == term
        assert f"group a: node 2 neither votes nor serves {MARK}" in caplog.text
        assert "group b: node 2 neither" not in caplog.text
        await cluster.start(1)
        await cluster.check("a", cluster.acks["a"])

    simulate(scenario, tmp_path)


@both_ways
def test_calls_and_probes_and_show_name_the_mark_and_the_way_back(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await recover_and_tell(cluster, groups, 2, 3)
        host, group = cluster.nodes[2].host, cluster.group(2, "a")
        with pytest.raises(HostError) as caught:
            await cluster.call(2, group.read(max_age=float("inf")))
        texts = [str(caught.value)]
        texts += [await cluster.call(2, health.problem()) for health in (Health(host), Health(host, group))]
        await stop_all(cluster)
        for text in (*texts, show(place(cluster, 2))):
            assert (MARK in text, "pyraft readmit" in text) == (True, True), text

    simulate(scenario, tmp_path)
    old = [tmp_path / "data-2", tmp_path / "data-3"]
    assert [(one.has_quorum, one.recovered_by) for one in compare(old)] == [(True, 1)]
    advice = succeed(["pyraft", "show", *map(str, old)]).partition("If only these nodes remain")[2]
    assert ("recovered by node 1" in advice, "readmit" in advice, "start these" in advice) == (True, True, False)


@both_ways
def test_node_that_was_told_gives_no_vote_to_one_that_was_not(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await recover_and_tell(cluster, groups, 2)
        cluster.kill(1)
        await cluster.start(3)
        await asyncio.sleep(10)
        assert (await writes(cluster, "a", 3), cluster.group(3, "a").leader) == ([False], 0)

    simulate(scenario, tmp_path)


@both_ways
def test_recovered_learner_stops_the_voters_before_they_elect(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await cluster.call(2, cluster.group(2, "a").change(learners={1: ""}, seconds=30))
        await stop_all(cluster)
        recover(place(cluster, 1), groups)
        await cluster.start(1)
        await asyncio.sleep(60)
        await cluster.start(2, 3)
        term = cluster.group(2, "a").term
        assert await writes(cluster, "a", 2, 3, 1) == [False, False, True]
        assert cluster.group(2, "a").term == term

    simulate(scenario, tmp_path)


@both_ways
def test_nodes_that_joined_while_the_survivor_was_down_are_stopped_too(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        cluster.kill(1)
        for old in (2, 3):
            new = cluster.add_node(["a"])
            await cluster.start(new)
            change = cluster.group(3, "a").change(add={new: cluster.address(new)}, remove=[old], wait=False)
            await cluster.call(3, change)
            await asyncio.sleep(5)
        assert cluster.group(4, "a").members.voters == {1, 4, 5}
        await recover_and_tell(cluster, groups, 4, 5)
        assert await writes(cluster, "a", 1, 4, 5) == [True, False, False]

    simulate(scenario, tmp_path)


@both_ways
def test_group_that_opens_after_the_recovered_node_has_gone_is_stopped(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3], "b": [1, 2, 3]})
        for id in (2, 3):
            cluster.nodes[id].groups.remove("a")
        await recover_and_tell(cluster, groups, 2, 3)
        cluster.kill(1)
        for id in (2, 3):
            await cluster.call(id, cluster.nodes[id].host.open_group("a", Notes(None), options=cluster.options))
        await asyncio.sleep(5)
        assert await writes(cluster, "a", 2, 3) == [False, False]
        assert await writes(cluster, "b", 2) == [groups is not None]

    simulate(scenario, tmp_path)


@both_ways
def test_majority_that_was_only_cut_off_stops_when_the_network_heals(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        cluster.isolate(1)
        cluster.kill(1)
        recover(place(cluster, 1), groups)
        await cluster.start(1)
        await cluster.write("a")
        await asyncio.sleep(60)
        cluster.reconnect()
        await asyncio.sleep(15)
        assert await writes(cluster, "a", 1, 2, 3) == [True, False, False]

    simulate(scenario, tmp_path)


@both_ways
def test_directory_that_release_0_18_has_recovered_stops_the_nodes_that_it_knows(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await stop_all(cluster)
        recover(place(cluster, 1), groups)
        with changing(place(cluster, 1)) as store, store.transaction(sync=True) as transaction:
            table = json.loads(transaction.nodes)
            del table["superseded" if groups else "left"]
            transaction.nodes = json.dumps(table)
        await cluster.start(1, 2, 3)
        await asyncio.sleep(10)
        await stop_all(cluster)
        await cluster.start(2, 3)
        assert await writes(cluster, "a", 2, 3) == [False, False]

    simulate(scenario, tmp_path)


@both_ways
@pytest.mark.parametrize("has_close_begun", [False, True])
def test_node_that_closes_at_the_moment_of_the_news_keeps_its_mark(groups, has_close_begun, tmp_path, monkeypatch):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await stop_all(cluster)
        recover(place(cluster, 1), groups)
        await cluster.start(2)
        mark, closing = NodeTable.mark, []

        def close_and_mark(*arguments):
            closing.append(cluster.spawn(2, cluster.nodes[2].host.close()))
            if has_close_begun:
                asyncio.get_running_loop().call_soon(mark, *arguments)
            return not has_close_begun and mark(*arguments)

        monkeypatch.setattr(NodeTable, "mark", close_and_mark)
        await cluster.start(1)
        await asyncio.sleep(3)
        await closing[0]
        cluster.kill(1, 2)
        await cluster.start(2, 3)
        assert await writes(cluster, "a", 2, 3) == [False, False]

    simulate(scenario, tmp_path)


@both_ways
def test_mark_is_synced_to_the_disk(groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await stop_all(cluster)
        recover(place(cluster, 1), groups)
        await cluster.start(2)
        recoveries, synced = cluster.nodes[2].host._recoveries, []
        submit = recoveries._log.submit

        def watch(records, done):
            if any(map(needs_sync, records)):
                synced.extend(one.text for one in records if isinstance(one, NodesRecord))
            submit(records, done)

        recoveries._log = SimpleNamespace(submit=watch)
        await cluster.start(1)
        await asyncio.sleep(10)
        assert ['"marks": [[1, ' in text for text in synced] == [True]

    simulate(scenario, tmp_path)


@both_ways
def test_readmit_goes_back_to_the_writes_of_the_old_nodes(groups, tmp_path):
    (line,) = commands("docs/operating.md", "Readmit an old node")

    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        cluster.kill(1)
        await cluster.write("a", 2)
        await recover_and_tell(cluster, groups, 2, 3)
        await stop_all(cluster)
        for directory in (place(cluster, 2), place(cluster, 3)):
            words = fill(line, {"data-2": directory})
            refuse(words[:-1], directory, "since the recovery are lost")
            assert "replace the recovered node" in succeed(words)
            refuse(words, directory, "start its node as it is")
        await cluster.start(2, 3)
        await cluster.start(cluster.add_node(["a"]))
        await cluster.write("a")
        await cluster.call(2, cluster.group(2, "a").change(add={4: cluster.address(4)}, remove=[1], seconds=30))
        await cluster.check("a", cluster.acks["a"])

        await cluster.start(1)  # It has been replaced, so it stops nobody, even at their restart.
        for _ in range(2):
            await asyncio.sleep(10)
            assert await writes(cluster, "a", 2, 3, 4) == [True] * 3
            cluster.kill(2)
            await cluster.start(2)

    simulate(scenario, tmp_path)


@both_ways
@pytest.mark.parametrize("first", [None, ["a"]], ids=["after all groups", "after one"])
def test_show_advises_a_recovery_of_its_own_to_a_marked_node_without_a_quorum(first, groups, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await recover_and_tell(cluster, first, 2)
        await stop_all(cluster)
        directory = str(place(cluster, 2))
        assert "then recover the group again" in succeed(["pyraft", "show", directory, directory])
        recover(directory, groups)
        assert compare([directory])[0].recovered_by == 0
        await cluster.start(2)
        await cluster.check("a", cluster.acks["a"])

    simulate(scenario, tmp_path)


def test_readmit_after_a_recovery_does_not_make_an_old_copy_current(tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        await stop_all(cluster)
        shutil.copytree(place(cluster, 2), tmp_path / "copy")
        for _ in range(2):
            await cluster.start(2, 3)
            await cluster.write("a")
            await stop_all(cluster)
        cluster.nodes[2].directory = tmp_path / "copy"
        await recover_and_tell(cluster, None, 2, 3)
        await stop_all(cluster)

    simulate(scenario, tmp_path)
    assert "still refused as an old copy" in succeed(["pyraft", "readmit", str(tmp_path / "copy"), "--yes"])
    text = show(tmp_path / "copy")
    assert ("refused as an old copy" in text, MARK in text) == (True, False)
    readmit(tmp_path / "copy")
    assert "refused" not in show(tmp_path / "copy")


def test_mark_ends_with_its_destroyed_group(tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3], "b": [1, 2]})
        await recover_and_tell(cluster, ["a"], 2)
        assert cluster.group(2, "a").is_removed
        await cluster.call(2, cluster.nodes[2].host.destroy_group("a"))
        await cluster.check("b", cluster.acks["b"])
        await stop_all(cluster)

    simulate(scenario, tmp_path)
    assert "recovered" not in show(tmp_path / "data-2")
    assert run(["pyraft", "readmit", str(tmp_path / "data-2"), "--yes"]).code == 1


@pytest.mark.parametrize("is_in_its_place", [False, True])
def test_drill_on_a_copy_leaves_no_outage_behind(is_in_its_place, tmp_path):
    async def scenario(cluster):
        await cluster.found({"a": [1, 2, 3]})
        node = cluster.nodes[1]
        original = node.directory, node.address
        cluster.kill(1)
        node.directory = shutil.copytree(node.directory, tmp_path / "copy")
        node.address = node.address if is_in_its_place else "10.0.2.1:9021"
        recover(node.directory)
        await cluster.start(1)
        await asyncio.sleep(10)
        assert await writes(cluster, "a", 2, 3) == [not is_in_its_place] * 2
        cluster.kill(1)
        node.directory, node.address = original
        await cluster.start(1)
        await cluster.check("a", cluster.acks["a"])
        await stop_all(cluster)
        assert "recovered" not in show(place(cluster, 2))

    simulate(scenario, tmp_path)
