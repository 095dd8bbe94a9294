"""`raftexample convert`, on data directories that 0.1 has written."""

import asyncio
import json
import os
import shlex
import shutil
import signal
import sqlite3
import subprocess
import zlib
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import aiohttp
import pytest
from mixed_cluster import SECONDS, Nodes
from released_code import TODAY, V0_1, V0_3, cases_since, run, start
from stopped_nodes import describe

from examples.raftexample.__main__ import main as raftexample
from examples.raftexample.client import Client, ConditionFailedError, Once, RefusedError
from examples.raftexample.store import Store
from pyraft.host.__main__ import main as pyraft
from pyraft.host.log.offline import changing
from pyraft.host.snapshots.store import snapshots_in

PROGRAMS = Path(__file__).parent / "programs"
long = pytest.mark.long


def files(*directories):
    """The old files, byte for byte."""
    return {file: file.read_bytes() for one in directories for file in one.iterdir() if file.is_file()}


@pytest.fixture
def convert(capsys):
    """Run the command, expect an exit code and unchanged old files, and return what it has printed."""

    def convert(*arguments, code=0):
        directories = [one for one in arguments if isinstance(one, Path) and one.is_dir()]
        before = files(*directories)
        converted = [one for one in directories if (one / "converted").exists()]
        ended = raftexample(["convert", *map(str, arguments)])
        said = "".join(capsys.readouterr())
        assert ended == code, said
        assert files(*directories) == before
        assert not any((one / "converting").exists() for one in directories)
        assert code == 0 or converted == [one for one in directories if (one / "converted").exists()]
        return said

    return convert


# -- real nodes


class OldClient:
    """Speaks the HTTP of 0.1, and remembers what was acknowledged."""

    def __init__(self, nodes, session):
        self.nodes, self.session, self.acknowledged = nodes, session, {}

    async def ask(self, method, id, path, body=None, seconds=10):
        timeout = aiohttp.ClientTimeout(total=seconds)
        try:
            async with self.session.request(method, self.nodes.urls[id] + path, data=body, timeout=timeout) as answer:
                if answer.status >= 300:
                    raise RefusedError(await answer.text())
                return json.loads(await answer.read() or "true")
        except (aiohttp.ClientError, TimeoutError) as error:
            raise RefusedError(repr(error)) from error

    async def surely(self, method, id, path, body=None):
        return await self.nodes.until(f"{method} {path}", lambda: self.ask(method, id, path, body))

    async def put(self, id, *keys):
        for key in keys:
            value = b"\xff\0" + key.encode()
            await self.surely("PUT", id, f"/{key}", value)
            self.acknowledged[key.encode()] = value

    async def wait_for(self, id, condition):
        async def holds():
            status = await self.ask("GET", id, "/-/status")
            return condition(status) and status

        return await self.nodes.until(f"a status of node {id}", holds)

    async def wait_for_all(self, *ids):
        """A majority answers the writes, so another node may still be starting."""
        for id in ids:
            await self.wait_for(id, lambda status: status["leader"])


class FirstNodes(Nodes):
    """A node that joins has the bare --join of 0.1 there, and the addresses of the others today."""

    def run(self, version, *ids):
        self.version = version
        super().run(version, *ids)

    def arguments(self, id):
        arguments = super().arguments(id)
        if id not in self.founders and self.version != V0_1:
            arguments[2:4] = ["--advertise", self.nodes[id].peer_url]
            others = ",".join(self.nodes[one].peer_url for one in self.founders)
            arguments.insert(arguments.index("--join") + 1, others)
        return arguments


def with_old_client(nodes, work):
    async def main():
        async with aiohttp.ClientSession() as session:
            old = OldClient(nodes, session)
            await work(old)
            return old.acknowledged

    return asyncio.run(main())


async def check_today(nodes, expected):
    """Every running node has exactly these keys, and compare-and-set works on them."""
    async with Client(nodes.urls) as client:
        for id in nodes.running():
            assert (await nodes.until("all keys", partial(client.export, id)))[1] == expected
        key = min(expected)
        revision = (await nodes.until("a key", partial(client.find, id, key))).revision
        session = await nodes.until("a session", partial(client.register, id))

        async def compare_and_set(number, value, revision):
            try:
                await client.put(id, key, value, revision=revision, once=Once(session, number))
            except ConditionFailedError:
                return "failed"
            return "written"

        assert await nodes.until("an answer", partial(compare_and_set, 1, b"wrong", 0)) == "failed"
        assert await nodes.until("an answer", partial(compare_and_set, 2, b"new", revision)) == "written"
        expected[key] = b"new"


@pytest.mark.long
def test_data_of_a_killed_cluster_is_refused_until_converted_and_then_keeps_all_keys(tmp_path, convert, capsys):
    with Nodes(tmp_path, 2, ["--tick-ms", "50", "--snapshot-count", "10"]) as nodes:
        directories = [node.data for node in nodes.nodes.values()]

        async def work(old):
            nodes.run(V0_1, 1, 2)
            await old.put(1, *(f"key-{number}" for number in range(14)), "gone")
            await old.surely("DELETE", 2, "/gone")
            del old.acknowledged[b"gone"]
            assert "Stop all nodes" in await asyncio.to_thread(run_convert, *directories, code=1)
            await old.put(2, "last")
            await nodes.end("kill", 1, 2)

        expected = with_old_client(nodes, work)
        before = files(*directories)
        assert before[directories[0] / "raft.db-wal"]
        refusals = [run(TODAY, *nodes.arguments(1), code=1)]
        for command in (["show"], ["migrate-log", "--from", "sqlite", "--to", "segments"]):
            assert pyraft([*command, str(directories[0])]) == 1
            refusals.append(capsys.readouterr().err)
        assert all("`raftexample convert " in one and "empty" not in one for one in refusals), refusals

        assert "converted 15 keys" in convert(*directories)
        nodes.run(TODAY, 1, 2)
        asyncio.run(check_today(nodes, expected))
        assert files(*directories) == before
        assert pyraft(["show", str(directories[0])]) == 1
        assert f"Give {directories[0] / 'converted'} in its place" in capsys.readouterr().err


def run_convert(*directories, code=0):
    return run(TODAY, "-m", "examples.raftexample", "convert", *directories, code=code)


@long
def test_conversion_keeps_acknowledged_writes_after_member_changes_and_diverged_logs(tmp_path, convert):
    """A cluster of release 0.1 adds one member and removes another. Its leader then appends an entry that never
    commits, and is killed. The other members acknowledge more writes, so their logs diverge from the old leader's. All
    nodes stop, and their data directories are converted to the current format. The restarted cluster must have every
    acknowledged write.
    """
    with FirstNodes(tmp_path, 4, ["--tick-ms", "50", "--snapshot-count", "20", "--cluster-name", "my store"]) as nodes:
        joiner = nodes.add(5)
        ends = {}

        async def work(old):
            nodes.run(V0_1, 1, 2, 3, 4, 5)
            await old.wait_for_all(1, 2, 3, 4)
            await old.put(1, *(f"first-{number}" for number in range(30)))
            await old.surely("POST", 1, "/-/members", json.dumps({"id": 5, "url": joiner.peer_url}))
            await old.wait_for(1, lambda status: [one["role"] for one in status["members"]] == ["voter"] * 5)
            await old.surely("DELETE", 1, "/-/members/4")
            await nodes.end("stop", 4)
            await old.put(5, "after-the-changes")
            leader = (await old.wait_for(1, lambda status: status["leader"] in (1, 2, 3, 5)))["leader"]
            others = [id for id in (1, 2, 3, 5) if id != leader]
            await nodes.end("kill", *others)
            with suppress(RefusedError):
                await old.ask("PUT", leader, "/first-0", b"never committed", seconds=0.5)
            await nodes.end("kill", leader)
            nodes.run(V0_1, *others)
            await old.put(others[0], *(f"second-{number}" for number in range(30)))
            await nodes.end("stop", others[1])
            await nodes.end("kill", others[0], others[2])
            ends["late"] = leader

        expected = with_old_client(nodes, work)
        late = ends["late"]
        directories = {id: node.data for id, node in nodes.nodes.items()}
        said = convert(*(path for id, path in directories.items() if id != late))
        assert "node 4 is not a member" in said
        assert f"still in the cluster: node {late}" in said
        nodes.run(TODAY, *({1, 2, 3, 5} - {late}))
        asyncio.run(check_today(nodes, expected))

        said = convert(*directories.values())  # the others run
        (line,) = [line for line in said.splitlines() if f" serve --id {late} " in line]
        node = nodes.nodes[late]
        with node.log.open("ab") as log:
            node.process = start(TODAY, [*shlex.split(line)[1:-1], node.port], stdout=log, stderr=log)
        asyncio.run(check_today(nodes, expected))
        asyncio.run(replace_a_member(nodes, late, expected))
        assert nodes.errors() == []


async def replace_a_member(nodes, leaving, expected):
    node = nodes.add(6)
    member = min(set(nodes.running()) - {leaving})  # the leaving one may not hear how the change ends
    arguments = ["--id", 6, "--join", nodes.nodes[member].peer_url, "--listen", node.peer_url, "--port", node.port]
    with node.log.open("ab") as log:
        command = ["-m", "examples.raftexample", *arguments, "--data-dir", node.data, *nodes.options]
        node.process = start(TODAY, command, stdout=log, stderr=log)
    ctl = ("-m", "examples.raftexample", "ctl", "--endpoints", nodes.urls[member], "--timeout", SECONDS)
    await asyncio.to_thread(run, TODAY, *ctl, "replace", leaving, f"6={node.peer_url}")
    await nodes.end("kill", leaving)
    await check_today(nodes, expected)


@long
def test_learner_added_in_0_1_but_never_started_becomes_a_voter_after_the_conversion(tmp_path, convert):
    with FirstNodes(tmp_path, 1, ["--tick-ms", "50"]) as nodes:

        async def work(old):
            nodes.run(V0_1, 1)
            await old.put(1, "key")
            await old.surely("POST", 1, "/-/members", json.dumps({"id": 2, "url": nodes.add(2).peer_url}))
            await nodes.end("kill", 1)

        async def promoted():
            async with Client(nodes.urls) as client:
                return (await client.status(2)).voters == (1, 2)

        expected = with_old_client(nodes, work)
        assert "still in the cluster: node 2" in convert(nodes.nodes[1].data)
        nodes.run(TODAY, 1, 2)
        asyncio.run(nodes.until("the promotion", promoted))
        asyncio.run(check_today(nodes, expected))


@long
def test_directory_that_0_1_wrote_to_after_its_conversion_is_refused_until_converted_again(tmp_path, convert):
    with Nodes(tmp_path, 1, ["--tick-ms", "20"]) as nodes:
        directory, expected = nodes.nodes[1].data, {}
        for key, code in (("before", 0), ("after", 1)):

            async def work(old, key=key):
                nodes.run(V0_1, 1)
                await old.put(1, key)
                await nodes.end("stop", 1)

            expected |= with_old_client(nodes, work)
            said = convert(directory, code=code)
        assert "has written to it after the conversion" in said
        assert "has written to it after the conversion" in run(TODAY, *nodes.arguments(1), code=1)
        shutil.rmtree(directory / "converted")
        convert(directory)
        for file in files(directory):
            file.unlink()
        nodes.run(TODAY, 1)
        asyncio.run(check_today(nodes, expected))


@long
@pytest.mark.parametrize("release", cases_since(V0_3, always=[V0_3]))
def test_conversion_that_a_release_has_begun_is_finished_and_still_notices_a_later_write(tmp_path, convert, release):
    """Only `converted/conversion.json` tells today's code the cluster, the members and the last old transaction."""
    with Nodes(tmp_path, 3, ["--tick-ms", "50"]) as nodes:
        directories = [node.data for node in nodes.nodes.values()]

        async def work(old, *keys):
            nodes.run(V0_1, 1, 2, 3)
            await old.wait_for_all(1, 2, 3)
            await old.put(1, *keys)
            await nodes.end("stop", 1, 2, 3)

        expected = with_old_client(nodes, lambda old: work(old, "first", "second"))
        run(release, "-m", "examples.raftexample", "convert", *directories[:2])
        assert [(one / "converted" / "conversion.json").exists() for one in directories] == [True, True, False]
        convert(*directories)
        nodes.run(TODAY, 1, 2, 3)
        asyncio.run(check_today(nodes, expected))
        asyncio.run(nodes.end("kill", 1, 2, 3))
        assert nodes.errors() == []

        with_old_client(nodes, lambda old: work(old, "third"))
        assert "has written to it after the conversion" in run(TODAY, *nodes.arguments(1), code=1)


# -- logs that real nodes have by rare chance


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder = tmp_path_factory.mktemp("first")
    run(V0_1, PROGRAMS / "first_logs.py", folder)
    return folder


@pytest.fixture
def case(written, tmp_path):
    """Return the directories of a case of programs/first_logs.py, by node."""

    def copy(name):
        folder = shutil.copytree(written / name, tmp_path / name)
        return {int(one.name): one for one in sorted(folder.iterdir()) if one.is_dir()}

    return copy


def as_it_was(directory):
    return json.loads(directory.with_suffix(".json").read_text())


def as_it_is(directory):
    """What a converted directory holds, in the form of `as_it_was`."""
    directory, store = directory / "converted", Store()
    with changing(directory) as log:
        (group,) = log.groups
        with snapshots_in(directory).open(group, log.load(group).snapshot()) as reader:
            store.install(reader.read("state"))
            members = reader.manifest.members
    found = store.scan(b"", None, 10**6, 10**9).found
    return {
        "keys": {one.key.decode(): [len(one.value), one.value[:20].decode()] for one in found},
        "voters": sorted(members.voters),
        "addresses": {str(id): address for id, address in members.addresses.items()},
        "promote": sorted(members.goal.voters - members.voters) if members.goal else [],
        "removed": sorted(members.removed),
    }


@long
@pytest.mark.parametrize("name", ["retries", "changes", "last-voter", "full"])
def test_converted_state_equals_the_state_that_0_1_reaches_from_the_same_log(case, convert, name):
    directories = case(name)
    convert(*directories.values())
    expected = as_it_was(directories[1])
    assert expected["keys"]
    for id, directory in directories.items():
        if str(id) in expected["addresses"]:
            assert as_it_is(directory) == expected
        else:
            assert not (directory / "converted").exists()


@long
@pytest.mark.parametrize(("given", "source"), [((1, 2, 3), 3), ((1, 2), 2), ((3, 1), 3)])
def test_conversion_uses_the_log_with_the_highest_last_term_regardless_of_length_or_commit_index(
    case, convert, given, source
):
    directories = case("tails")
    convert(*(directories[id] for id in given))
    assert "acknowledged" in as_it_was(directories[source])["keys"]
    convert(*directories.values())  # a longer log that comes late changes nothing
    for directory in directories.values():
        assert as_it_is(directory) == as_it_was(directories[source])
    assert len({describe(one / "converted").identity.cluster_id for one in directories.values()}) == 1


@long
def test_converting_only_a_minority_of_the_data_directories_requires_accept_loss(case, convert):
    directories = case("behind")
    said = convert(directories[1], directories[1] / ".." / "1", code=1)
    assert "may be only on nodes 2, 3" in said
    assert "--accept-loss" in said
    convert(directories[1], "--accept-loss")
    alone = as_it_is(directories[1])
    assert (list(alone["keys"]), alone["voters"], alone["removed"]) == (["a"], [1], [2, 3])
    assert "has committed writes that the earlier conversion lacks" in convert(*directories.values(), code=1)


@long
def test_conversion_needs_both_majorities_if_a_conf_change_may_be_uncommitted(case, convert):
    directories = case("shrinking")
    assert "may be only on node 2" in convert(directories[1], code=1)
    convert(*directories.values())
    assert as_it_is(directories[1]) == as_it_was(directories[1])


@long
@pytest.mark.parametrize("name", ["other-group", "other-commands", "other-snapshot"])
def test_a_directory_of_another_application_is_refused(case, convert, name):
    assert "another application of examples.host" in convert(*case(name).values(), code=1)


@long
def test_convert_refuses_directories_of_different_clusters_or_two_copies_of_one_node(case, convert, tmp_path):
    behind, tails, stranger = case("behind"), case("tails"), case("stranger")
    assert "different clusters" in convert(behind[1], behind[2], stranger[3], code=1)
    assert "different clusters" in convert(behind[2], tails[3], code=1)
    assert "both belong to node 1" in convert(behind[1], shutil.copytree(behind[1], tmp_path / "copy"), code=1)
    assert "holds no data" in convert(behind[1], tmp_path / "misspelt", code=1)
    convert(behind[1], behind[2])
    assert "needs no conversion" in convert(behind[1] / "converted", code=1)
    assert "the log of node 2" in convert(behind[1], behind[3], code=1)


@long
@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE entries SET data = x'00' WHERE idx = 6",
        "DELETE FROM entries WHERE idx = 6",
        "DELETE FROM logs",
        "an older database",
        "no mark",
        "cut short",
    ],
)
def test_convert_refuses_a_damaged_directory_and_succeeds_with_the_remaining_majority(case, convert, damage):
    directories = case("behind")
    database, mark = directories[2] / "raft.db", directories[2] / "raft.mark"
    if damage == "an older database":
        later = (1000).to_bytes(8)
        mark.write_bytes(later + zlib.crc32(later).to_bytes(4))
    elif damage == "no mark":
        mark.unlink()
    elif damage == "cut short":
        database.write_bytes(database.read_bytes()[:5000])
    else:
        with closing(sqlite3.connect(database)) as connection, connection:
            connection.execute(damage)
    assert f"{directories[2]} is damaged" in convert(*directories.values(), code=1)
    convert(directories[1], directories[3])
    assert as_it_is(directories[1]) == as_it_was(directories[3])


@long
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_convert_run_as_root_gives_the_new_files_the_owner_of_the_old_files(case, convert):
    (directory,) = case("last-voter").values()
    os.chown(directory / "raft.db", 1234, 2345)
    convert(directory)
    new = [directory / "converted", *(directory / "converted").rglob("*")]
    assert {(path.stat().st_uid, path.stat().st_gid) for path in new} == {(1234, 2345)}


@long
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGINT], ids=["kill", "interrupt"])
@pytest.mark.parametrize("step", ["[2/3] reading", "[1/3] writing", "[3/3] writing"])
def test_interrupted_conversion_succeeds_when_repeated(case, convert, step, how):
    directories = case("retries")
    before = files(*directories.values())
    command = ["-m", "examples.raftexample", "convert", *directories.values()]
    with start(TODAY, command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert any(line.startswith(step) for line in process.stdout)
        process.send_signal(how)
        process.stdout.read()
    convert(*directories.values())
    assert files(*directories.values()) == before
    assert all(as_it_is(directory) == as_it_was(directory) for directory in directories.values())
    assert len({describe(one / "converted").identity.cluster_id for one in directories.values()}) == 1
