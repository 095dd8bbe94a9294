"""`Requests.commands` reads the log of a stopped node, and `Requests.seed` begins a group from a state."""

import json

import pytest
from request_nodes import address_of, play
from waiting import until

from pyraft import NO_LIMIT, Config, MemoryStorage, MisuseError, RawNode, Ready
from pyraft.io import Requests, SqliteStorage, StorageMismatchError
from raftpb import Entry, HardState


def encode(members):
    return json.dumps(members).encode()


@pytest.mark.slow
def test_new_group_continues_from_the_commands_in_the_log_of_a_survivor(tmp_path, monkeypatch):
    async def scenario(nodes):
        await nodes.found(2)
        for command in "ab":
            await nodes[1].requests.write(command)
        for id in (1, 2):
            await nodes.stop(id)
        with SqliteStorage(tmp_path / "2.db") as log:
            state = [
                one for entry in log.entries(1, log.last_index() + 1, NO_LIMIT) for one in Requests.commands(entry)
            ]
        with SqliteStorage(tmp_path / "4.db", create=True) as log:
            Requests.seed(log, 4, address_of(4), lambda members: encode([state, members]))
        for id in (4, 5):
            await nodes.start(id)
        nodes[4].snapshot_every = 100
        await nodes[4].requests.add_member(5, address_of(5))
        assert await nodes[5].requests.write("c") == 2
        await until(lambda: not nodes[5].requests.learners)
        assert nodes[5].commands == ["a", "b", "c"]
        assert nodes[5].requests.members == {4: address_of(4), 5: address_of(5)}

    play(scenario, tmp_path, monkeypatch)


def test_commands_refuses_what_requests_has_not_proposed():
    with pytest.raises(MisuseError, match="not proposed through Requests"):
        Requests.commands(Entry(data=b"raw"))
    for arguments in ((b"raw",), (Entry(), "json")):
        with pytest.raises(TypeError):
            Requests.commands(*arguments)


@pytest.mark.parametrize(
    ("wrong", "error"),
    [
        ({"storage": MemoryStorage()}, TypeError),
        ({"id": 0}, ValueError),
        ({"address": "host"}, ValueError),
        ({"address": "host:0"}, ValueError),
        ({"encode": b"data"}, TypeError),
        ({"encode": json.dumps}, TypeError),
    ],
)
def test_seed_with_an_invalid_argument_leaves_the_storage_empty(wrong, error):
    with SqliteStorage(":memory:") as log:
        with pytest.raises(error):
            Requests.seed(**{"storage": log, "id": 4, "address": "host:1", "encode": encode, **wrong})
        assert log.last_index() == 0


@pytest.mark.parametrize("write", [Ready(entries=[Entry(term=1, index=1)]), Ready(hard_state=HardState(1, 1, 0))])
def test_seed_refuses_a_storage_with_a_log_or_a_vote(write):
    with SqliteStorage(":memory:") as log:
        log.save(write)
        with pytest.raises(MisuseError, match="in use"):
            Requests.seed(log, 4, "host:1", encode)


def test_seeded_storage_belongs_to_its_node(tmp_path):
    with SqliteStorage(tmp_path / "4.db", create=True) as log:
        Requests.seed(log, 4, "host:1", encode)
        with pytest.raises(StorageMismatchError):
            RawNode(Config(id=5, storage=log)).ready()
