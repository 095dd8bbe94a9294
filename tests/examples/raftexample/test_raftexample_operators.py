"""Operating raftexample: changed addresses, mismatched member lists, and membership changes."""

from __future__ import annotations

import asyncio
import json
import shutil
import socket
import struct
from pathlib import Path

import pytest
from processes import Scenario, run, running

from examples.raftexample.chaos.cluster_processes import ClusterProcesses
from examples.raftexample.client import RefusedError


def founding(cluster: ClusterProcesses, id: int, urls: list[str], *more: str) -> list[str]:
    """Return the command line of a node that founds a cluster with the nodes at `urls`."""
    command = cluster.command(id)
    command[command.index("--cluster") + 1] = ",".join(urls)
    return [*command, *more]


@pytest.mark.long
@pytest.mark.extended
def test_cluster_recovers_when_all_nodes_restart_at_new_addresses(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path, 2) as at:
            await at.client.put(1, "key", b"value")
            for id in (1, 2):
                at.cluster.kill(id)
                at.cluster.move(id)
            new = ",".join(node.peer_url for node in at.cluster.nodes.values())
            for id in at.cluster.nodes:
                command = at.cluster.command(id)
                # Give the new addresses with `--cluster`. test_operating_the_store.py covers `--join`.
                place = command.index("--join")
                command[place : place + 2] = ["--cluster", new]
                at.cluster.start(id, command)
            await at.cluster.wait_for_leader(at.client, 40)
            assert await at.client.get(2, "key") == b"value"

    run(scenario())


@pytest.mark.long
@pytest.mark.extended
def test_initial_members_form_a_cluster_despite_different_spellings_of_a_peer_url(tmp_path: Path) -> None:
    async def scenario() -> None:
        with ClusterProcesses(tmp_path, 3, ["--tick-ms", "50"]) as cluster:
            urls = [node.peer_url for node in cluster.nodes.values()]
            spelt = [urls[0], urls[1].replace("http://127.0.0.1", "HTTP://LocalHost") + "/", urls[2]]
            for id in cluster.nodes:
                cluster.start(id, founding(cluster, id, spelt if id == 3 else urls))
            async with Scenario.of(cluster) as at:
                await at.client.put(3, "key", b"value")
                with pytest.raises(RefusedError, match=f"member 2 is at {urls[1].removeprefix('http://')} already"):
                    await at.client.change_members(1, add={4: spelt[1]})
                digests = {id: (await cluster.wait_until_equal(at.client)).digest for id in cluster.nodes}
                assert len(set(digests.values())) == 1

    run(scenario())


@pytest.mark.long
@pytest.mark.extended
def test_node_given_different_initial_members_logs_the_mismatch_and_joins_once_it_has_the_right_list(
    tmp_path: Path,
) -> None:
    async def scenario() -> None:
        with ClusterProcesses(tmp_path, 3, ["--tick-ms", "50"]) as cluster:
            urls = [node.peer_url for node in cluster.nodes.values()]
            for id in (1, 2):
                cluster.start(id, founding(cluster, id, urls))
            cluster.start(3, founding(cluster, 3, [urls[0], "http://127.0.0.1:9", urls[2]]))
            while any("compare the lists of initial members" not in cluster.tail(id) for id in (1, 3)):
                await asyncio.sleep(0.05)
            cluster.kill(3)
            shutil.rmtree(cluster.nodes[3].data)
            cluster.start(3, founding(cluster, 3, urls))
            async with Scenario.of(cluster) as at:
                await at.client.put(1, "key", b"value")
                assert await at.client.get(3, "key") == b"value"

    run(scenario())


@pytest.mark.long
@pytest.mark.extended
def test_joining_node_wrongly_started_as_an_initial_member_logs_advice_to_wipe_it_and_join(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path, 1) as at:
            await at.client.put(1, "key", b"value")
            node = at.cluster.add(2)
            right = at.cluster.command(2)
            wrong = list(right)
            place = wrong.index("--join")
            wrong[place : place + 2] = ["--cluster", f"{at.cluster.nodes[1].peer_url},{node.peer_url}"]
            at.cluster.start(2, wrong)
            adding = asyncio.create_task(at.client.change_members(1, add={2: node.peer_url}))
            for id in (1, 2):
                while "empty its directory and start it as a joiner" not in at.cluster.tail(id):
                    await asyncio.sleep(0.05)
            assert (await at.status(2))["keys"] == 0
            at.cluster.kill(2)
            shutil.rmtree(node.data)
            at.cluster.start(2, right)
            await asyncio.wait({adding})  # done by now, or it was given up while the change goes on
            await at.until(1, lambda status: [one["role"] for one in status["members"]] == ["voter", "voter"])
            assert await at.client.get(2, "key") == b"value"

    run(scenario())


@pytest.mark.long
@pytest.mark.extended
def test_restarted_and_joining_nodes_follow_a_leader_missing_from_their_peer_lists(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path) as at:
            assert at.cluster.stop(3) == 0
            commands = {id: at.cluster.command(id) for id in (1, 2, 3)}
            node = at.cluster.add(4)
            at.cluster.start(4)
            await at.change_members(1, add={4: node.peer_url})
            while (leader := await at.cluster.wait_for_leader(at.client)) != 4:
                assert at.cluster.stop(leader) == 0  # hands over, to 4 in the end
                at.cluster.start(leader)
            await at.client.put(4, "key", b"value")
            at.cluster.start(3, commands[3])
            await at.until(3, lambda status: bool(status["leader"] == 4))
            five = at.cluster.add(5)
            command = at.cluster.command(5)
            command[command.index("--join") + 1] = at.cluster.nodes[1].peer_url
            at.cluster.start(5, command)
            await at.change_members(3, add={5: five.peer_url})
            for id in (3, 5):
                assert await at.client.get(id, "key") == b"value"

    run(scenario())


@pytest.mark.long
def test_new_member_can_reuse_the_address_of_a_removed_member(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path) as at:
            await at.client.put(1, "key", b"value")
            lost = 1 + at.leader % 3
            node = at.cluster.nodes[lost]
            at.cluster.kill(lost)
            shutil.rmtree(node.data)
            await at.change_members(at.leader, remove=[lost])
            new = at.cluster.add(4)
            command = at.cluster.command(4)
            command[command.index("--advertise") + 1] = node.peer_url
            at.cluster.start(4, command)
            await at.change_members(at.leader, add={4: node.peer_url})
            assert await at.client.get(4, "key") == b"value"
            assert await at.voters(4) == sorted({1, 2, 3, 4} - {lost})
            assert new.process is not None

    run(scenario())


@pytest.mark.long
def test_adding_promotes_but_never_demotes_and_invalid_changes_get_409(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path, 1) as at:
            url = at.cluster.add(2).peer_url
            at.cluster.start(2)

            async def ask(**member: object) -> tuple[int, list[str]]:
                status = 503
                while status == 503:  # it goes on: a busy machine starts nodes slowly
                    status, _ = await at.ask("POST", 1, "/-/members", json.dumps(member).encode())
                return status, [one["role"] for one in (await at.status(1))["members"]]

            assert await ask(id=2, url=url, learner=True) == (204, ["voter", "learner"])
            assert await ask(id=2, url=url) == (204, ["voter", "voter"])
            assert await ask(id=2, url=url, learner=True) == (409, ["voter", "voter"])
            _, refusal = await at.ask("POST", 2, "/-/members", b'{"id": 2, "url": "", "learner": true}')
            demotion = json.loads(refusal)["error"].partition("PATCH /-/members with ")[2].removesuffix(" does")
            assert (await at.ask("PATCH", 1, "/-/members", demotion.encode()))[0] == 204
            assert await ask(id=2, url=url, learner=True) == (204, ["voter", "learner"])
            one = at.cluster.nodes[1].peer_url
            assert await ask(id=1, url=one, learner=True) == (409, ["voter", "learner"])
            assert await ask(id=5, url=one.replace("http://127.0.0.1", "HTTP://LOCALHOST") + "/") == (
                409,
                ["voter", "learner"],
            )

    run(scenario())


@pytest.mark.long
def test_one_request_replaces_two_voters_and_a_new_voter_serves_the_old_data(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path) as at:
            await at.client.put(1, "key", b"value")
            keep = 1 + at.leader % 3
            new = {id: at.cluster.add(id).peer_url for id in (4, 5)}
            for id in new:
                at.cluster.start(id)
            await at.change_members(keep, add=new, remove={1, 2, 3} - {keep})
            assert await at.voters(keep) == [keep, 4, 5]
            assert await at.client.get(5, "key") == b"value"

    run(scenario())


@pytest.mark.long
def test_follower_redirects_to_the_leader_when_forward_is_false(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path) as at:
            other = 1 + at.leader % 3
            await at.client.put(at.leader, "key", b"value")
            async with at.http.get(
                f"{at.cluster.urls[other]}/key?forward=false&max_age=3", allow_redirects=False
            ) as response:
                assert response.status == 307
                assert response.headers["Location"] == f"{at.cluster.urls[at.leader]}/key?forward=false&max_age=3"
            async with at.http.put(f"{at.cluster.urls[other]}/key?forward=false", data=b"more") as response:
                assert (response.status, response.url.port) == (204, at.cluster.nodes[at.leader].port)
            assert await at.client.get(other, "key") == b"more"

    run(scenario())


@pytest.mark.long
def test_foreign_protocols_on_the_peer_port_do_not_flood_the_log(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path, 1) as at:
            for number in range(40):
                with socket.create_connection(("127.0.0.1", at.cluster.nodes[1].peer_port)) as end:
                    end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # resets at the end
                    end.sendall((b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\0\xa5" + b"\0" * 160)[number % 2])
            await at.client.put(1, "key", b"value")
            log = at.cluster.nodes[1].log.read_text()
            assert "Traceback" not in log
            assert len(log.splitlines()) < 20

    run(scenario())
