"""The commands of `pyraft` for running nodes."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest
from admin_cluster import http, operated, patient, pyraft  # noqa: F401
from host_cluster import Notebook
from real_hosts import QUICK, run
from waiting import until

from pyraft.admin import AdminClient, RefusedError
from pyraft.host import Versions
from pyraft.host.backup import verify, verify_all
from pyraft.processes import free_ports


@pytest.mark.slow
def test_status_needs_one_address_and_no_quorum(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main") as nodes:
            status = (await nodes.at(2, "status", "--json")).json
            assert status["asked"] == [2]
            assert [one["admin"] for one in status["nodes"]] == [server.url for server in nodes.servers.values()]
            assert status["groups"][0]["voters"] == [1, 2, 3]
            await nodes.stop(1)
            await nodes.stop(3)
            done = await nodes.at(2, "status")
            assert done.code == 0
            for words in ("node 1 is down", "node 3 is down", "no quorum, with 1 of 3 voters up", "no leader"):
                assert words in done.out
            assert (await nodes.at(2, "status", "--check")).code == 1

            done = await nodes.at(2, "remove", 3, "--timeout=0.1", "--json")
            assert (done.code, done.json["outcome"]) == (3, "unavailable")
            assert "voters are down: 1, 3" in done.err
            done = await nodes.at(2, "backup", tmp_path / "b", "--timeout=0.1")
            assert done.code == 3
            assert "--stale" in done.err
            assert list(tmp_path.glob("b*")) == []
            assert (await nodes.at(2, "backup", tmp_path / "b", "--stale")).code == 0
            assert verify(tmp_path / "b").voters == (1, 2, 3)

    run(scenario())


@pytest.mark.slow
def test_a_repeated_replace_command_changes_the_members_only_once(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", spare=1) as nodes:
            version = (await nodes.at(1, "status", "--json")).json["groups"][0]["version"]
            replace = ("add", f"4={nodes.addresses[4]}", "--replace=3", f"--if-version={version}", "--json")
            done = await nodes.at(3, *replace, "--timeout=1")
            while done.code == 3:  # a busy machine
                done = await nodes.at(3, *replace, "--timeout=1")
            assert (done.code, done.json["outcome"]) == (4, "unknown"), "node 4 does not run"
            await nodes.start(4, "main")
            assert (await nodes.at(3, *replace)).code == 0
            await nodes.group(1).read()
            members = nodes.group(1).members
            assert members.voters == {1, 2, 4}
            for id in (1, 2):
                done = await nodes.at(id, *replace)
                assert (done.code, done.json["results"][0]["outcome"]) == (0, "unchanged")
            await until(lambda: nodes.group(3).is_removed)
            assert (await nodes.at(3, "remove", 3)).code == 0
            for arguments, words in [
                (("remove", 2, f"--if-version={version}"), "expected version"),
                (("remove", 9), "not a member"),
                (("add", f"3={nodes.addresses[3]}"), "cannot be used again"),
                (("add", f"2={nodes.addresses[3]}"), "is a member already"),
                (("add", 5), "address of the new member"),
                (("remove", "1,2", 4), "last voter"),
                (("transfer", 3), "not a voter"),
                (("upgrade",), "has no versions"),
                (("snapshot", "--node=9"), "not a member"),
                (("snapshot", "--group=other"), "has a group 'other'"),
                (("backup", tmp_path), "not a regular file"),
                (("backup", tmp_path / "no" / "b"), "no such directory"),
            ]:
                done = await nodes.at(1, *arguments)
                assert (done.code, done.out) == (1, ""), arguments
                assert words in done.err
            assert nodes.group(1).members == members

    run(scenario())


@pytest.mark.slow
def test_a_delayed_membership_change_does_not_undo_a_later_one(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", size=2) as nodes:
            await nodes.group(1).read()
            request = {"learners": {"2": ""}, "version": nodes.group(1).members.version}
            url = f"{nodes.servers[1].url}/-/members?seconds=30"
            assert (await http("PATCH", url, json=request))[0] == 200
            assert (await nodes.at(2, "add", 2)).code == 0
            assert (await http("PATCH", url, json=request))[0] == 409
            assert (await http("PATCH", url, json={"learners": {"2": ""}}))[0] == 400
            assert nodes.group(1).members.voters == {1, 2}

    run(scenario())


@pytest.mark.slow
def test_a_follower_serves_commands_when_no_other_node_has_an_admin_port(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", serve=False) as nodes:
            leader = await nodes.leader()
            asked, third = sorted({1, 2, 3} - {leader})
            await nodes.serve(asked)
            await nodes.group(leader).propose(b"acknowledged")
            index = nodes.group(leader).status().applied
            assert (await nodes.at(asked, "backup", tmp_path / "b")).code == 0
            assert verify(tmp_path / "b").index >= index
            assert (await nodes.at(asked, "snapshot")).code == 0
            assert nodes.group(asked).status().snapshot_index >= index
            status = (await nodes.at(asked, "status", "--json")).json
            assert [one["state"] for one in status["nodes"]] == ["up"] * 3
            while (done := await nodes.at(asked, "transfer", third)).code in (3, 4):  # a busy machine
                pass
            assert done.out == f"group main: node {third} leads\n"

    run(scenario())


@pytest.mark.long
def test_commands_with_all_reach_groups_that_the_asked_node_does_not_host(tmp_path):

    async def scenario():
        async with operated(tmp_path, "main", serve=False) as nodes:
            names = [f"shard/{number}" for number in range(22)] + ["../Shard/0"]
            await asyncio.gather(*(nodes.open_group(id, name, [2, 3]) for name in names for id in (2, 3)))
            for id in (1, 2, 3):
                await nodes.serve(id)
            await nodes.settle()
            assert "24 groups; --all lists them" in (await nodes.at(1, "status")).out
            done = await nodes.at(1, "remove", 3)
            assert done.code == 1
            assert "--all" in done.err
            assert (await nodes.at(1, "backup", tmp_path / "all", "--all")).out == "24 groups: 24 done\n"
            assert sorted(backup.group for backup in verify_all(tmp_path / "all")) == sorted([*names, "main"])
            assert (await nodes.at(1, "remove", 3, "--group=shard/7")).code == 0
            assert (await nodes.at(1, "remove", 3, "--all")).out == "24 groups: 23 done, 1 unchanged\n"
            assert all(3 not in group.members.ids for group in nodes.hosts[2].groups.values())
            assert (await nodes.at(1, "remove", 9, "--all")).code == 1

    run(scenario())


@pytest.mark.slow
def test_a_node_can_be_drained_through_the_admin_port_of_another_node(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", size=2) as nodes:
            assert (await nodes.at(1, "add", 2, "--priority=5")).code == 0
            await until(lambda: nodes.group(2).leader == 2)
            assert "nothing to do" in (await nodes.at(1, "add", 2, "--priority=5")).out
            done = await nodes.at(1, "drain", 2)
            assert (done.code, done.out) == (0, "node 2 leads nothing\n")
            assert "group main will have no quorum while node 2 is stopped" in done.err
            assert "draining" in (await nodes.at(1, "status")).out
            assert (await http("GET", f"{nodes.servers[2].url}/-/ready"))[0] == 503
            assert (await nodes.at(2, "drain", "--json")).json["results"][0]["outcome"] == "unchanged"
            assert (await nodes.at(1, "drain", 9)).code == 1
            assert (await nodes.at(1, "drain", "--admin", nodes.servers[2].url)).code == 1, "which of the two?"
            await nodes.at(1, "drain", "--timeout=0.2")
            done = await nodes.at(1, "status", "--check")
            assert (done.code, "all voters are draining" in done.out) == (1, True)
            assert (await nodes.at(2, "drain", "--end")).code == 0
            assert not nodes.hosts[2].is_draining

    run(scenario())


@pytest.mark.slow
def test_drain_fails_while_a_group_of_three_needs_the_node_for_its_quorum(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main") as nodes:
            await nodes.hosts[3].close_group("main")
            done = await nodes.at(1, "drain", "--timeout=4")
            assert done.code != 0
            assert "must not be stopped yet: group main needs it, since node 3 does not answer" in done.err

    run(scenario())


class Versioned(Notebook):
    def __init__(self, newest):
        super().__init__()
        self.versions = Versions(newest)

    @property
    def version(self):
        return max([1, *filter(None, map(self.versions.requested, self.lines))])


@pytest.mark.slow
def test_upgrade_command_fails_while_the_node_that_receives_it_does_not_support_the_target_version(tmp_path):
    async def scenario():
        async with operated(tmp_path, size=2) as nodes:
            for id in (1, 2):
                await nodes.hosts[id].open_group("main", Versioned(id), options=QUICK)
            await until(lambda: nodes.group(1).version_status().members == {1: 1, 2: 2})
            done = await nodes.at(1, "upgrade")
            assert done.code == 1
            assert "[1] have not announced version 2" in done.err
            await nodes.hosts[1].close_group("main")
            await nodes.hosts[1].open_group("main", Versioned(2), options=QUICK)
            await until(lambda: nodes.group(1).supported("version") == 2)
            assert (await nodes.at(1, "upgrade")).out == "group main: version 2 is active\n"
            assert (await nodes.at(1, "upgrade", 2)).out == "group main: version 2 is already active\n"
            assert "cannot go back" in (await nodes.at(2, "upgrade", 1)).err
            assert "version 2 active" in (await nodes.at(2, "status")).out

    run(scenario())


@pytest.mark.slow
def test_an_admin_port_with_refuse_changes_set_rejects_a_membership_change_with_the_given_reason(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", size=1, serve=False) as nodes:
            await nodes.serve(1, refuse_changes="the map decides")
            done = await nodes.at(1, "add", "2=127.0.0.1:1", "--learner")
            assert (done.code, done.err) == (1, "pyraft: group main: the map decides\n")

    run(scenario())


@pytest.mark.slow
def test_errors_identify_an_unreachable_address_a_wrong_port_and_mixed_clusters(tmp_path, monkeypatch):
    async def scenario():
        async with operated(tmp_path / "a", "main", size=1) as one, operated(tmp_path / "b", size=1) as other:
            nobody = f"127.0.0.1:{free_ports(1)[0]}"
            done = await pyraft("status", "--admin", nobody, "--json")
            assert (done.code, done.json["code"]) == (3, "unreachable")
            done = await pyraft("remove", 1, "--admin", one.addresses[1])
            assert done.code == 1
            assert "admin port" in done.err
            monkeypatch.setenv("PYRAFT_ADMIN", f" {nobody}, {one.servers[1].url}/\r")
            assert (await pyraft("snapshot")).code == 0
            assert (await other.at(1, "snapshot", "--all")).code == 3, "it has no group yet"
            async with AdminClient([one.servers[1].address, other.servers[1].address]) as client:
                with pytest.raises(RefusedError, match="different clusters"):
                    await client.status()

    run(scenario())


@pytest.mark.parametrize(
    ("line", "code", "words"),
    [
        ("status", 2, "--admin HOST:PORT"),
        ("status --admin nowhere", 1, "HOST:PORT, got 'nowhere'"),
        ("status --admin 127.0.0.1:99999", 1, "HOST:PORT"),
        ("status --timeout nan", 2, "expected seconds"),
        ("add 4=nowhere", 2, "host:port"),
        ("add 0=127.0.0.1:1", 2, "id of a node"),
        ("remove three", 2, "id of a node"),
        ("upgrade 0", 2, "a version"),
        ("snapshot --all --group a", 2, "not allowed"),
    ],
)
def test_bad_arguments_are_refused_with_an_explanation_and_an_exit_code(line, code, words, monkeypatch):
    for name in ("PYRAFT_ADMIN", "PYRAFT_ADMIN_LISTEN"):
        monkeypatch.delenv(name, raising=False)
    done = asyncio.run(pyraft(*line.split()))
    assert (done.code, done.out) == (code, "")
    assert words in done.err


@pytest.mark.long
def test_without_the_admin_extra_installed_commands_appear_in_help_but_fail_with_a_pip_install_hint():
    program = (
        "import sys; sys.modules.update(dict.fromkeys(['aiohttp', 'msgspec', 'prometheus_client']))\n"
        "from pyraft.__main__ import main\n"
        "assert main(['status']) == 2\n"
        "main(['--help'])"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "pip install 'pyraft-core[admin]'" in done.stderr
    listed = {line.split()[0] for line in done.stdout.splitlines() if line.startswith("    ")}
    assert listed >= {
        "status",
        "add",
        "remove",
        "transfer",
        "drain",
        "snapshot",
        "backup",
        "upgrade",
        "show",
        "restore",
    }


@pytest.mark.slow
def test_a_problem_reported_by_the_application_fails_readiness_and_status_check(tmp_path):
    async def scenario():
        problems = ["its index is missing"]
        async with operated(tmp_path, "main", size=1, serve=False) as nodes:
            await nodes.serve(1, problem=lambda: "".join(problems))
            done = await nodes.at(1, "status", "--check")
            assert (done.code, "node 1 is not ready: its index is missing" in done.out) == (1, True)
            assert (await http("GET", f"{nodes.servers[1].url}/-/ready"))[0] == 503
            problems.clear()
            assert (await http("GET", f"{nodes.servers[1].url}/-/ready"))[0] == 200

    run(scenario())
