"""When many clients ask for much at once, a node spreads the work over its loop's turns, and bounds its memory."""

import asyncio
import json
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from http_streams import Wire
from store_node import following, run, serving
from waiting import until

from examples.raftexample.api import throttle
from examples.raftexample.api.turns import JOB_BYTES, TURN_BYTES, Turns
from examples.raftexample.store import Store, command, machine, put
from examples.raftexample.store.commands import branched, put_leased
from examples.raftexample.store.leases import Action, lease_command
from pyraft.host import Request

pytestmark = pytest.mark.slow

CLOSE = "Connection: close\r\n"
"""With this header, a request goes through aiohttp."""
BOTH_PATHS = pytest.mark.parametrize("header", ["", CLOSE], ids=["fast path", "aiohttp"])


class NotingStore(Store):
    """Notes, for each call of `apply`, the size of the replies and the number of keys that it has removed."""

    def __init__(self):
        super().__init__()
        self.calls = []

    def apply(self, requests):
        before = len(self)
        replies = super().apply(requests)
        self.calls.append((sum(map(len, replies)), before - len(self)))
        return replies


@asynccontextmanager
async def node_with(tmp_path, *commands):
    async with serving(tmp_path, "--tick-ms", "200", store=NotingStore()) as ask:
        await until(lambda: ask.node.store.format == 7)
        await ask.node.group.propose(lease_command(Action.GRANT, 1, 600))
        await asyncio.gather(*map(ask.node.group.propose, commands))
        yield ask.node


def puts(keys, lease=0):
    items = [put_leased(key, b"", lease) if lease else put(key, b"") for key in keys]
    return [branched(*items[begin : begin + 128]) for begin in range(0, len(items), 128)]


def send(node, line, document=None, header=""):
    """Let a request arrive now, on a connection of its own."""
    wire, body = Wire(connection := node._clients._make()), json.dumps(document) if document else ""
    head = f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\n{header}Content-Length: {len(body)}\r\n\r\n"
    connection.data_received((head + body).encode())
    return wire


async def most_in_a_turn(wires, is_done=lambda wire: wire.sent):
    """Wait for all answers, close the connections, and return the most bytes that one turn has sent."""
    most = total = 0
    while True:
        before, total = total, sum(len(wire.sent) for wire in wires)
        most = max(most, total - before)
        if all(map(is_done, wires)):
            break
        await asyncio.sleep(0)
    for wire in wires:
        wire.close()
    return most


def status_of(wire):
    return int(wire.sent[9:12])


def json_of(wire):
    return json.loads(wire.sent.partition(b"\r\n\r\n")[2])


@BOTH_PATHS
@pytest.mark.parametrize(
    ("line", "document"),
    [
        ("GET /large", None),
        ("GET /large?consistency=stale", None),
        ("GET /-/keys?prefix=large&limit=1", None),
        ("GET /-/leases/1", None),
        ("POST /-/txn", {"do": [{"get": "large"}]}),
    ],
)
def test_large_answers_to_a_crowd_are_spread_over_turns(tmp_path, line, document, header):
    async def scenario():
        leased = puts([b"%01000d" % number for number in range(200)], lease=1)
        async with node_with(tmp_path, command(put(b"large", b"x" * 200_000)), *leased) as node:
            wires = [send(node, line, document, header) for _ in range(40)]
            assert await most_in_a_turn(wires) < 4 * TURN_BYTES
            assert {(status_of(wire), len(wire.sent) > 200_000) for wire in wires} == {(200, True)}

    run(scenario())


def test_small_read_does_not_wait_behind_large_ones(tmp_path):
    async def scenario():
        async with node_with(tmp_path, command(put(b"large", bytes(TURN_BYTES)), put(b"small", b"1"))) as node:
            wires = [send(node, "GET /large") for _ in range(20)]
            await most_in_a_turn([send(node, "GET /small")])
            assert sum(bool(wire.sent) for wire in wires) < 10
            await most_in_a_turn(wires)

    run(scenario())


def test_requests_of_clients_that_connect_together_are_parsed_over_several_turns(tmp_path):
    async def scenario():
        async with node_with(tmp_path) as node:
            wires = [send(node, "POST /-/txn", {"do": [{"put": str(key), "value": ""}]}) for key in range(400)]
            assert node.group.status().waiting_requests == TURN_BYTES // JOB_BYTES
            await most_in_a_turn(wires)
            assert (len(node.store), {status_of(wire) for wire in wires}) == (400, {200})

    run(scenario())


def test_watches_that_resume_together_share_their_lines_and_get_them_over_several_turns(tmp_path, monkeypatch):
    async def scenario():
        writes = [command(put(b"web/%d" % number, b"x" * 100)) for number in range(1000)]
        async with node_with(tmp_path, *writes) as node:
            last, encoded = node.store.revision, []
            monkeypatch.setattr("examples.raftexample.api.feeds.from_bytes", lambda data: encoded.append(1) or "")
            firsts = [last - 999 + number * 7 % 10 for number in range(100)]
            wires = [send(node, f"GET /-/watch?prefix=web/&from={first}&to={last}") for first in firsts]
            assert await most_in_a_turn(wires, lambda wire: wire.sent.endswith(b"\r\n0\r\n\r\n")) < 3 * TURN_BYTES
            assert [wire.sent.count(b'"key"') for wire in wires] == [last + 1 - first for first in firsts]
            assert len(encoded) < 2 * 1000 * 100 / 3

    run(scenario())


@BOTH_PATHS
@pytest.mark.parametrize(
    "operations",
    [[{"get": "large"}], [{"put": "own", "value": "x" * 8000}, *[{"get": "own"}] * 125]],
    ids=["a stored value", "its own value"],
)
def test_transactions_that_read_too_much_together_are_refused_and_may_be_repeated(tmp_path, operations, header):
    async def scenario():
        async with node_with(tmp_path, command(put(b"large", b"x" * 1_000_000))) as node:
            before = node.store.revision
            wires = [
                send(node, "POST /-/txn", {"do": [*operations, {"put": f"done/{number}", "value": ""}]}, header)
                for number in range(100)
            ]
            await most_in_a_turn(wires)
            served, refused = ([wire for wire in wires if status_of(wire) == status] for status in (200, 503))
            assert 60 < len(served) == node.store.revision - before == 100 - len(refused) < 70
            assert {(json_of(wire)["code"], json_of(wire)["may_still_happen"]) for wire in refused} == {
                ("not_served", False)
            }
            assert all(b"Retry-After" in wire.sent for wire in refused)
            assert max(size for size, _ in node.store.calls) <= throttle.MAX_SENT_BYTES
            await most_in_a_turn([again := send(node, "POST /-/txn", {"do": operations}, header)])
            assert status_of(again) == 200

    run(scenario())


def test_crowd_that_reads_a_small_value_is_served_and_costs_little_if_the_value_grows_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr(throttle, "MAX_SENT", 8)
    monkeypatch.setattr(throttle, "MAX_SENT_BYTES", 200_000)

    async def scenario():
        async with node_with(tmp_path, command(put(b"key", b"small"))) as node:
            node.group.submit(command(put(b"key", b"x" * 100_000)))
            wires = [send(node, "POST /-/txn", {"do": [{"get": "key"}]}) for _ in range(100)]
            await most_in_a_turn(wires)
            assert {len(json_of(wire)["results"][0]["value"]) for wire in wires} == {100_000}
            assert max(size for size, _ in node.store.calls) < 9 * 100_000

    run(scenario())


@pytest.mark.parametrize("is_revoked", [False, True])
def test_large_deletions_that_arrive_together_are_applied_one_after_another(tmp_path, monkeypatch, is_revoked):
    monkeypatch.setattr(throttle, "MAX_DELETED_KEYS", 100)

    async def scenario():
        async with node_with(tmp_path, *(lease_command(Action.GRANT, id, 600) for id in range(2, 9))) as node:
            for id in range(1, 9):
                await node.group.propose(*puts([b"%d/%d" % (id, key) for key in range(100)], lease=id))
            wires = [
                send(node, f"DELETE /-/leases/{id}")
                if is_revoked
                else send(node, "POST /-/txn", {"do": [{"delete_prefix": f"{id}/"}]})
                for id in range(1, 9)
            ]
            await most_in_a_turn(wires)
            assert Counter(map(status_of, wires)) == {200: 8}
            assert [removed for _, removed in node.store.calls if removed > 0] == [100] * 8

    run(scenario())


def test_transactions_that_wait_for_their_turn_are_refused_once_one_before_them_is_not_served(tmp_path, monkeypatch):
    monkeypatch.setattr(throttle, "MAX_SENT", 2)

    async def scenario():
        async with node_with(tmp_path) as node:
            monkeypatch.setattr(node.group, "begin_request", lambda done, **_: sent.append(done))
            sent = []
            wires = [send(node, "POST /-/txn", {"do": [{"get": "a"}]}) for _ in range(5)]
            for one in list(sent):
                one.set_exception(throttle.NotServedError("it was not committed in time", may_still_happen=True))
            await most_in_a_turn(wires)
            assert [json_of(wire)["code"] for wire in wires] == ["unknown_outcome"] * 2 + ["not_served"] * 3
            assert len(sent) == 2

    run(scenario())


def test_follower_that_must_not_forward_refuses_a_transaction_that_reads_like_any_other(tmp_path):
    async def scenario():
        async with following(tmp_path) as ask:
            await until(lambda: ask.node.store.format == 7)
            plain, reading = (
                send(ask.node, "POST /-/txn?forward=false", {"do": [{one: "a"}]}) for one in ("delete", "get")
            )
            forwarded = send(ask.node, "POST /-/txn", {"do": [{"get": "a"}]})
            await most_in_a_turn([plain, reading, forwarded])
            assert (status_of(reading), json_of(reading)) == (status_of(plain), json_of(plain))
            assert ("error" in json_of(reading), status_of(forwarded)) == (True, 200)

    run(scenario())


@pytest.mark.parametrize("few", [1, 100])
def test_copy_of_a_prefix_has_only_its_keys_and_stays_as_it_was(monkeypatch, few):
    monkeypatch.setattr(machine, "FEW_KEYS", few)
    store = Store()
    store.apply([Request(1, 1, command(*(put(key, b"old") for key in (b"b/2", b"a", b"b/1", b"c"))))])
    revision, pairs = store.copy_pairs(b"b/")
    store.apply([Request(2, 1, command(put(b"b/1", b"new"), put(b"b/3", b"new")))])
    assert (revision, len(pairs)) == (2, 2)
    assert [(key, pair[0]) for key, pair in pairs.items()] == [(b"b/1", b"old"), (b"b/2", b"old")]


def test_job_that_waits_for_a_turn_passes_its_error_on_and_is_dropped_with_its_caller():
    async def scenario():
        turns, done = Turns(), []
        turns.spend(TURN_BYTES)
        jobs = (lambda: done.append("dropped"), lambda: 1 / 0, lambda: done.append("last"))
        dropped, failing, last = (asyncio.create_task(turns.run(job)) for job in jobs)
        asyncio.get_running_loop().call_soon(dropped.cancel)
        turns.call(lambda: turns.spend(TURN_BYTES))
        await last
        assert (done, dropped.cancelled(), type(failing.exception())) == (["last"], True, ZeroDivisionError)

    run(scenario())
