"""`Requests` names the mistakes of a loop, and refuses invalid arguments."""

import asyncio
import json
import math

import pytest
from request_nodes import AT_ONCE, Node, address_of, in_virtual_time

from pyraft import Config, Duties, MemoryStorage, MisuseError, Peer, RawNode, ReadyLoop, aio
from pyraft.io import Requests, Transport
from raftpb import ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2

ADD_LEARNER = ConfChangeType.ConfChangeAddLearnerNode


def config(**options):
    return Config(id=1, storage=MemoryStorage(), **options)


def transport_of(node):
    return Transport(node, group="g", listen=address_of(1))


async def assert_misuse(nodes, id, words):
    error = await nodes.failure_of(id)
    assert isinstance(error, MisuseError)
    assert words in str(error)


@pytest.mark.parametrize(
    "case",
    [
        (lambda: aio.join_node(config()), "advance"),
        (lambda: ReadyLoop().add(RawNode(made := config()), made.storage, Duties()), "advance"),
        (lambda: RawNode(config(async_storage_writes=True)), "advance"),
        (lambda: RawNode(config(guard_loop=False)), "guard_loop"),
    ],
    ids=["aio", "ReadyLoop", "asynchronous writes", "no guards"],
)
@in_virtual_time
async def test_unsuitable_node_is_refused(nodes, case):
    make_node, words = case
    transport = transport_of(make_node())
    with pytest.raises(MisuseError, match=words):
        Requests(transport)


@in_virtual_time
async def test_invalid_arguments_raise_type_error_or_value_error(nodes):
    await nodes.found(1)
    requests, transport = nodes[1].requests, nodes[1].transport
    for error, function, arguments in [
        (TypeError, Requests, [{"transport": nodes[1].node}]),
        (TypeError, requests.apply, [{"entry": [], "apply_commands": list}]),
        (TypeError, requests.advanced, [{"ready": None}]),
        (TypeError, Requests.initial_members, [{"addresses": [1]}]),
        (ValueError, Requests.initial_members, [{"addresses": one} for one in ({0: "a:1"}, {1: "a:1", 2: "a:1"})]),
        (ValueError, requests.restore_members, [{"members": one} for one in (None, {}, [1], requests.members)]),
    ]:
        for one in arguments:
            with pytest.raises(error):
                function(**one)
    for options in ({"encode": None}, {"decode": json}, {"timeout": "5"}, {"peers": ["a:1"]}):
        with pytest.raises(TypeError):
            Requests(transport, **options)
    for options in ({"timeout": 0}, {"timeout": math.nan}, {"peers": {1: "a"}}):
        with pytest.raises(ValueError, match="expected"):
            Requests(transport, **options)
    for id, address in [(0, "a:1"), (2**63, "a:1"), (2, "a"), (2, "a:0"), (2, "\ud800:1"), (2, "a" * 2**16 + ":1")]:
        with pytest.raises(ValueError, match=r"expected|encode"):
            await requests.add_member(id, address)
    with pytest.raises(TypeError):
        await requests.remove_member("1")
    assert requests.members == {1: address_of(1)}


@in_virtual_time
async def test_requests_of_a_closed_transport_end_at_once(nodes):
    transport = transport_of(RawNode(config()))
    await transport.close()
    await nodes.not_served(Requests(transport).write("a"), AT_ONCE)


@pytest.mark.parametrize(
    "case",
    [
        lambda node: node.propose(b'["a"]'),
        lambda node: node.propose(b"\x92\xc4\x10short"),
        lambda node: node.propose_conf_change(ConfChange(ADD_LEARNER, 2)),
        lambda node: node.propose_conf_change(ConfChange(ADD_LEARNER, 2, b"127.0.0.1:1")),
        lambda node: node.propose_conf_change(ConfChangeV2([ConfChangeSingle(ADD_LEARNER, 2)])),
    ],
    ids=["command", "cut tag", "change", "change with a context", "ConfChangeV2"],
)
@in_virtual_time
async def test_entry_that_was_proposed_past_the_class_is_named(nodes, case):
    await nodes.found(1)
    case(nodes[1].node)
    await assert_misuse(nodes, 1, "entry 3 was not proposed through Requests")


@in_virtual_time
async def test_initial_member_with_a_context_of_its_own_is_named(nodes):
    await nodes.start(1, bootstrap=[Peer(1, b"127.0.0.1:1")])
    await assert_misuse(nodes, 1, "initial_members")


@pytest.mark.parametrize("case", [None, [], [1, 2], iter([1])], ids=["none", "too few", "too many", "iterator"])
@in_virtual_time
async def test_wrong_number_of_results_is_named_and_ends_the_call(nodes, case):
    await nodes.found(1)
    nodes[1].apply_commands = lambda _: case
    assert (await nodes.not_served(nodes[1].requests.write("a"), AT_ONCE)).may_still_happen
    await assert_misuse(nodes, 1, "one for each command")


class WithoutMembers(Node):
    def restore(self, snapshot):
        self.commands, _ = json.loads(snapshot.data)


@in_virtual_time
async def test_start_from_a_snapshot_without_restore_members_is_named(nodes):
    await nodes.found(1)
    nodes[1].snapshot_every = 1
    await nodes[1].requests.write("a")
    await nodes.stop(1)
    await nodes.start(1, kind=WithoutMembers)
    await assert_misuse(nodes, 1, "restore_members")


@in_virtual_time
async def test_received_snapshot_without_restore_members_is_named(nodes):
    await nodes.found(1)
    nodes[1].snapshot_every = 1
    await nodes[1].requests.add_member(2, address_of(2))
    await asyncio.sleep(3)
    await nodes.start(2, kind=WithoutMembers)
    await assert_misuse(nodes, 2, "restore_members")


@pytest.mark.parametrize("case", [("node", "advanced(ready) after"), ("requests", "node.advance() before")])
@in_virtual_time
async def test_loop_that_leaves_out_advance_or_advanced_is_named(nodes, case):
    class Forgetful(Node):
        def advance(self, ready):
            if case[0] == "node":
                self.node.advance()
            else:
                self.requests.advanced(ready)

    await nodes.start(1, kind=Forgetful, bootstrap=[Peer(1)])
    await assert_misuse(nodes, 1, case[1])
