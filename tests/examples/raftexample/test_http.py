"""The store's HTTP responses and client limits, on a single-node cluster."""

from __future__ import annotations

import asyncio
import gzip
import io
import json
import logging
import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import aiohttp
import pytest
from aiohttp.http_parser import DeflateBuffer
from store_cluster import StoreCluster
from store_node import Client, run, serving
from waiting import until

from examples.raftexample.api import MAX_KEY_BYTES, MAX_UPLOADS, MAX_VALUE_BYTES
from examples.raftexample.client import Client as StoreClient
from examples.raftexample.server import listener as clients
from examples.raftexample.server.listener import OneLine
from examples.raftexample.store import Store, command, put
from pyraft.admin import http_port
from pyraft.host import LogError


@pytest.mark.slow
def test_get_returns_the_value_after_put_and_404_after_delete(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert (await ask("GET", "/key"))[0] == 404
            assert (await ask("PUT", "/key", b"value"))[:2] == (204, b"")
            queries = ("consistency=stale", "consistency=linearizable", "max_age=0", "max_age=2.5", "forward=true")
            for path in ("/key", *(f"/key?{query}" for query in queries)):
                status, body, headers = await ask("GET", path)
                assert (status, body) == (200, b"value")
                assert headers["Content-Type"] == "application/octet-stream"
                assert headers["X-Content-Type-Options"] == "nosniff"
            assert (await ask("HEAD", "/key"))[:2] == (200, b"")
            assert (await ask("PUT", "/key", b""))[0] == 204
            assert (await ask("GET", "/key"))[:2] == (200, b"")
            assert (await ask("DELETE", "/key"))[0] == 204
            assert (await ask("DELETE", "/key"))[0] == 204
            assert (await ask("GET", "/key"))[0] == 404
            assert (await ask("GET", "/key?consistency=stale"))[0] == 404

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ("/a", "/%61", True),
        ("/a/b", "/a%2Fb", True),
        ("/a?forward=true", "/a?max_age=0", True),
        ("/%2D/status", "/-%2Fstatus", True),
        ("/a", "/a/", False),
        ("/a/../b", "/b", False),
        ("/a//b", "/a/b", False),
        ("/%00%FF", "/%00", False),
        ("/a+b", "/a%20b", False),
    ],
)
def test_key_is_the_percent_decoded_url_path_without_any_normalization(
    tmp_path: Path, one: str, other: str, same: bool
) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert (await ask("PUT", one, b"value"))[0] == 204
            assert (await ask("GET", one))[:2] == (200, b"value")
            assert (await ask("GET", other))[0] == (200 if same else 404)

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "path", "status", "words"),
    [
        ("GET", "/", 400, "the key is empty"),
        ("PUT", "/" + "k" * (MAX_KEY_BYTES + 1), 414, "the key has 4097 bytes"),
        ("GET", "/k?consistency=strong", 400, "consistency is linearizable or stale"),
        ("GET", "/k?max_age=-1", 400, "expected max_age in seconds, got '-1'"),
        ("GET", "/k?max_age=nan", 400, "expected max_age in seconds"),
        ("GET", "/k?max_age=soon", 400, "expected max_age in seconds"),
        ("PUT", "/k?forward=no", 400, "forward is true or false"),
        ("PUT", "/k?ttl=60", 400, "there is no parameter 'ttl'"),
        ("GET", "/k?max-age=1", 400, "there is no parameter 'max-age': expected consistency, max_age, forward"),
        ("GET", "/-/watch?since=1", 400, "there is no parameter 'since': expected prefix, from, to, forward"),
        ("DELETE", "/-/members/1?forse=true", 400, "there is no parameter 'forse': expected wait, force, version"),
        ("POST", "/-/snapshot?id=1", 400, "there is no parameter 'id': this request has none"),
        ("POST", "/k", 405, "expected one of the methods GET, HEAD, PUT, DELETE"),
        ("PATCH", "/4", 405, "expected one of the methods GET, HEAD, PUT, DELETE"),
        ("PUT", "/-/status", 405, "expected one of the methods GET, HEAD"),
        ("DELETE", "/-/members", 405, "expected one of the methods GET, HEAD, POST, PATCH"),
        ("GET", "/-/members/1", 405, "expected one of the methods DELETE"),
        ("GET", "/-/", 404, "expected a key, or one of /-/dashboard"),
        ("DELETE", "/-/members/x", 404, "expected a key, or one of /-/dashboard"),
        ("DELETE", "/-/members/" + "9" * 30, 404, "expected a key, or one of /-/dashboard"),
        ("DELETE", "/-/members/4", 409, "4: not a member"),
        ("DELETE", "/-/members/1?force=true", 409, "this would remove the last voter"),
        ("DELETE", "/-/members/1", 409, "this would remove the last voter"),
        ("POST", "/-/members", 400, "expected JSON"),
    ],
)
def test_invalid_request_gets_an_error_status_and_a_json_explanation(
    tmp_path: Path, method: str, path: str, status: int, words: str
) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            told, body, headers = await ask(method, path)
            answer = json.loads(body)
            assert (told, list(answer)) == (status, ["error", "code"])
            assert words in answer["error"]
            assert headers["Content-Type"].startswith("application/json")
            assert (status == 405) == ("Allow" in headers)

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"[]",
        b"4",
        b'{"id": 4}',
        b'{"id": "4", "url": "http://a:1"}',
        b'{"id": 4, "url": "http://a:1", "learner": 1}',
    ],
    ids=repr,
)
def test_adding_a_member_with_a_malformed_body_gets_400(tmp_path: Path, body: bytes) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert (await ask("POST", "/-/members", body))[0] == 400
            members = json.loads((await ask("GET", "/-/members"))[1])
            assert [member["id"] for member in members["members"]] == [1]

    run(scenario())


@pytest.mark.slow
def test_members_and_status_report_the_leader_and_an_added_learner(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            member = {"id": 4, "url": "HTTP://LocalHost:2/", "learner": True}
            assert (await ask("POST", "/-/members", json.dumps(member).encode()))[0] == 204
            assert (await ask("POST", "/-/members", json.dumps(member).encode()))[0] == 204  # it is one already
            told = json.loads((await ask("GET", "/-/members"))[1])
            assert told["leader"] == 1
            assert told["members"][1] == {
                "id": 4,
                "url": "http://127.0.0.1:2",
                "client_url": "",
                "role": "learner",
                "becomes_voter": False,
            }
            assert (await ask("PUT", "/key", b"value"))[0] == 204
            status = json.loads((await ask("GET", "/-/status"))[1])
            assert (status["id"], status["role"], status["leader"], status["keys"]) == (1, "Leader", 1, 1)
            assert status["applied"] == status["commit"] == status["last_index"]
            assert status["peers"]["4"]["connected"] is False
            assert status["anomalies"]["log_loss_suspected"] == ""
            assert (await ask("DELETE", "/-/members/4"))[0] == 204
            assert (await ask("POST", "/-/members", json.dumps(member).encode()))[0] == 409

    run(scenario())


@pytest.mark.slow
def test_without_go_compat_a_numeric_path_is_a_key_and_a_post_to_it_gets_405(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            for path, id in (("/4", 4), ("/0x1f", 31)):
                status, body, headers = await ask("POST", path, b"http://127.0.0.1:9")
                answer = json.loads(body)
                assert (status, answer["code"]) == (405, "method_not_allowed")
                assert headers["Allow"] == "GET, HEAD, PUT, DELETE"
                assert f"`raftexample ctl add {id} URL`, or start this node with --go-compat" in answer["error"]
            for method, path in (("POST", "/four"), ("PATCH", "/4")):
                answer = json.loads((await ask(method, path))[1])
                assert answer["error"] == "expected one of the methods GET, HEAD, PUT, DELETE"
            for path in ("/1", "/3"):  # 1 is also the id of a member
                assert (await ask("PUT", path, b"value"))[0] == 204
                assert (await ask("DELETE", path))[0] == 204
                assert (await ask("GET", path))[0] == 404
            members = json.loads((await ask("GET", "/-/members"))[1])["members"]
            assert [member["id"] for member in members] == [1]

    run(scenario())


@pytest.mark.slow
def test_with_go_compat_post_and_delete_of_a_numeric_path_change_members(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path, "--go-compat") as ask:
            assert (await ask("POST", "/4", b"http://127.0.0.1:9\n"))[0] == 204
            while (told := json.loads((await ask("GET", "/-/members"))[1]))["members"][1:] == []:
                await asyncio.sleep(0.01)  # a tick
            assert [(member["id"], member["url"]) for member in told["members"][1:]] == [(4, "http://127.0.0.1:9")]
            assert (await ask("PUT", "/4", b"value"))[0] == 204  # a key
            assert (await ask("DELETE", "/4"))[0] == 204  # the member
            assert (await ask("GET", "/4"))[:2] == (200, b"value")
            assert (await ask("DELETE", "/four"))[0] == 204
            assert (await ask("POST", "/four", b"x"))[0] == 400
            assert (await ask("POST", "/0x1f", b"http://127.0.0.1:8"))[0] == 204
            assert (await ask("DELETE", "/31"))[0] == 204
            assert (await ask("PUT", "/4?a=b", b"other"))[0] == 204
            assert (await ask("GET", "/4?a=b"))[:2] == (200, b"other")
            assert (await ask("GET", "/4?consistency=stale"))[:2] == (200, b"value")

    run(scenario())


CHANGES = {
    "nothing": b"",
    "a list": b"[]",
    "an unknown word": b'{"replace": {}}',
    "a member without an address": b'{"add": [4]}',
    "an address that is a number": b'{"add": {"4": 4}}',
    "an id that is none": b'{"add": {"four": "http://a:1"}}',
    "a removal that is no list": b'{"remove": 1}',
    "the removal of a name": b'{"remove": ["1"]}',
    "a version that is none": b'{"version": "1"}',
}


@pytest.mark.long
@pytest.mark.parametrize("body", CHANGES.values(), ids=CHANGES)
def test_malformed_membership_change_gets_400(tmp_path: Path, body: bytes) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert (await ask("PATCH", "/-/members", body))[0] == 400

    run(scenario())


async def chunks(size: int, piece: int = 1 << 16) -> AsyncIterator[bytes]:
    """A body whose length is not said beforehand."""
    for _ in range(0, size, piece):
        yield b"x" * piece


@pytest.mark.slow
def test_oversized_or_compressed_bodies_and_oversized_keys_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unzipped: list[object] = []
    monkeypatch.setattr(DeflateBuffer, "feed_data", lambda *data: unzipped.append(data))

    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert (await ask("PUT", "/largest", b"x" * MAX_VALUE_BYTES))[0] == 204
            assert len((await ask("GET", "/largest"))[1]) == MAX_VALUE_BYTES
            for body in (io.BytesIO(b"x" * (MAX_VALUE_BYTES + 1)), chunks(MAX_VALUE_BYTES + (1 << 16))):
                async with ask.session.put(ask.base + "/larger", data=body) as response:
                    assert response.status == 413
            assert (await ask("POST", "/-/members", b"x" * 5000))[0] == 413
            async with ask.session.post(ask.base + "/-/members", data=chunks(1 << 17)) as response:
                assert response.status == 413
            assert (await ask("PUT", "/zipped", gzip.compress(b"x"), {"Content-Encoding": "gzip"}))[0] == 415
            assert not unzipped, "a few bytes may become gigabytes"
            assert (await ask("GET", "/larger"))[0] == 404
            assert (await ask("PUT", "/" + "%00" * (MAX_KEY_BYTES + 1), b"x"))[0] == 414
            assert (await ask("PUT", "/" + "%00" * MAX_KEY_BYTES, b"x"))[0] == 204

    run(scenario())


@pytest.mark.parametrize(
    ("method", "path", "limit"),
    [("PUT", "/key", MAX_VALUE_BYTES), ("POST", "/-/txn", MAX_VALUE_BYTES), ("POST", "/-/members", MAX_KEY_BYTES)],
)
def test_the_refusal_of_a_large_body_names_the_limit(tmp_path: Path, method: str, path: str, limit: int) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            for body in (io.BytesIO(bytes(limit + 1)), chunks(2 * limit), chunks(2 * MAX_VALUE_BYTES)):
                async with ask.session.request(method, ask.base + path, data=body) as response:
                    said = await response.json()
                assert said == {"error": f"the body is too large; the limit is {limit} bytes", "code": "too_large"}

    run(scenario())


@pytest.mark.parametrize("line", ["PUT /key?forward=true", "POST /-/txn", "POST /-/members", "PATCH /-/members"])
@pytest.mark.parametrize("rest", ["Content-Length: 10\r\n\r\n1", "Transfer-Encoding: chunked\r\n\r\n1\r\n1\r\n"])
def test_aborted_upload_counts_as_400_and_logs_no_traceback(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, line: str, rest: str
) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            _, writer = await asyncio.open_connection("127.0.0.1", ask.node.client_port)
            writer.write(f"{line} HTTP/1.1\r\nHost: x\r\n{rest}".encode())
            await until(lambda: ask.node.api.uploads.count == 1)
            writer.close()
            await until(lambda: ask.node.api.uploads.count == 0)
            metrics = (await ask("GET", "/-/metrics"))[1]
            assert b'="400"' in metrics
            assert b'="500"' not in metrics

    run(scenario())
    assert [record.getMessage() for record in caplog.records if record.exc_info] == []


@pytest.mark.slow
def test_put_to_a_full_store_gets_507_until_space_is_freed(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path, store=Store(4 * MAX_VALUE_BYTES)) as ask:
            value = b"x" * MAX_VALUE_BYTES
            assert [(await ask("PUT", f"/{number}", value))[0] for number in range(4)] == [204, 204, 204, 507]
            assert (await ask("DELETE", "/0"))[0] == 204
            assert (await ask("PUT", "/another", value))[0] == 204

    run(scenario())


@pytest.mark.long
def test_slow_uploads_do_not_block_a_put_whose_body_arrives_with_its_headers(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            port = ask.node.client_port
            slow = [socket.create_connection(("127.0.0.1", port)) for _ in range(MAX_UPLOADS)]
            for one in slow:
                one.sendall(b"PUT /slow HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\n1")
            while True:
                async with ask.session.put(ask.base + "/key", data=chunks(1)) as response:
                    body = await response.read()
                    if response.status == 503:
                        break
            assert json.loads(body) == {
                "error": "too many bodies are arriving here",
                "code": "not_served",
                "may_still_happen": False,
            }
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"PUT /key HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
            assert b" 204 " in await reader.readline(), "it comes as a whole, and takes no memory while it arrives"
            writer.close()
            assert (await ask("GET", "/key"))[1] == b"x"
            for one in slow:
                one.close()
            while True:
                async with ask.session.put(ask.base + "/key", data=chunks(1)) as response:
                    if response.status == 204:
                        break
                await asyncio.sleep(0.01)

    run(scenario())


@pytest.mark.slow
def test_a_transfer_without_a_known_leader_gets_503_with_or_without_a_target(tmp_path: Path) -> None:
    async def scenario(node) -> None:
        await until(lambda: not node.group.leader)
        async with aiohttp.ClientSession() as session:
            for path in ("/-/transfer", "/-/transfer?to=2"):
                assert (await Client(session, node)("POST", path))[0] == 503

    with StoreCluster(tmp_path, 2) as cluster:
        cluster.stop(2)
        cluster.run(scenario(cluster.nodes[1]))


@pytest.mark.long
def test_an_unknown_outcome_has_retry_after_unless_a_repetition_could_get_a_false_412(tmp_path: Path) -> None:
    """A PUT without a query takes the fast path, and every other write goes through aiohttp."""
    do = [{"put": "a", "value": "1"}]
    plain, guarded = (json.dumps({"if": one, "do": do}).encode() for one in ([], [{"key": "a", "exists": False}]))
    targets = (("PUT", "/a", b"1"), ("PUT", "/a?forward=true", b"1"), ("DELETE", "/a", None))
    conditions = ({"If-Match": '"1"'}, {"If-Match": "*"}, {"If-None-Match": "*"})
    unconditional = [*((*target, {}) for target in targets), ("POST", "/-/txn", plain, {})]
    conditional = [*((*target, one) for target in targets for one in conditions), ("POST", "/-/txn", guarded, {})]

    async def outcomes(writes) -> list[tuple[str, str | None]]:
        async with aiohttp.ClientSession() as session:
            answers = await asyncio.gather(*(Client(session, leader)(*write) for write in writes))
        return [(json.loads(body)["code"], headers.get("Retry-After")) for _, body, headers in answers]

    async def scenario() -> None:
        session = await leader.group.register_client()
        numbered = [
            (*write, {**headers, "Idempotency-Key": f"{session}-{number}"})
            for number, (*write, headers) in enumerate(conditional, 1)
        ]
        await leader.group.propose(command(put(b"b", b"")))  # opens the node's own session
        await cluster.nodes.pop(3 - leader.host.node).stop()
        risky, safe = await asyncio.gather(outcomes(conditional), outcomes(unconditional + numbered))
        assert risky == [("unknown_outcome", None)] * len(risky)
        assert safe == [("unknown_outcome", "1")] * len(safe)

    with StoreCluster(tmp_path, 2, "--tick-ms", "100") as cluster:
        leader = cluster.nodes[cluster.leader()]
        cluster.run(scenario())


@pytest.mark.slow
def test_a_conditional_write_that_finds_no_leader_gets_not_served_with_retry_after(tmp_path: Path) -> None:
    async def scenario(node) -> None:
        await until(lambda: not node.group.leader)
        async with aiohttp.ClientSession() as session:
            _, body, headers = await Client(session, node)("PUT", "/a?forward=false", b"1", {"If-Match": "*"})
        assert (json.loads(body)["code"], headers["Retry-After"]) == ("not_served", "1")

    with StoreCluster(tmp_path, 2) as cluster:
        cluster.stop(2)
        cluster.run(scenario(cluster.nodes[1]))


@pytest.mark.slow
def test_a_key_that_begins_like_a_path_of_the_api_reaches_clients_that_normalize_urls(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask, StoreClient({1: ask.base}) as client:
            await client.put(1, "-/status", b"value")
            async with ask.session.get(f"{ask.base}/-%2Fstatus") as response:
                assert await response.read() == b"value"

    run(scenario())


@pytest.mark.slow
def test_request_during_shutdown_gets_503_with_retry_after(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            ask.node.api.close()
            status, body, headers = await ask("PUT", "/key", b"x")
            assert status == 503
            assert json.loads(body) == {
                "error": "this node is shutting down",
                "code": "not_served",
                "may_still_happen": False,
            }
            assert headers["Retry-After"] == "1"

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(
    ("error", "code", "words"),
    [
        pytest.param(
            ZeroDivisionError("oops"), 70, ["ZeroDivisionError: oops", "node 1 at that time: GroupStatus("], id="a bug"
        ),
        pytest.param(
            LogError("d/raft.db", "no space left"),
            74,
            ["d/raft.db: no space left", "acknowledges nothing"],
            id="disk",
        ),
    ],
)
def test_fatal_error_is_printed_and_mapped_to_its_exit_code(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], error: Exception, code: int, words: list[str]
) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert ask.node.die(error) == code
            told = capsys.readouterr().err
            assert all(word in told for word in words)
            assert (told.count("\n") == 1) == (code == 74)

    run(scenario())


async def exchange(port: int, request: bytes) -> bytes:
    """Send bytes, and nothing more; return all that comes back until the node hangs up."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    answer = await reader.read()
    writer.close()
    return answer


@pytest.mark.slow
def test_the_target_of_a_request_may_be_a_whole_url(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            base = f"{ask.base}/a%2Fb"
            put = f"PUT {base} HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nConnection: close\r\n\r\nvalue"
            assert (await exchange(ask.node.client_port, put.encode())).startswith(b"HTTP/1.1 204")
            get = f"GET {base}?consistency=stale HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
            assert (await exchange(ask.node.client_port, get.encode())).endswith(b"\r\n\r\nvalue")
            bare = f"GET {ask.base}/ HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
            assert b"the key is empty" in await exchange(ask.node.client_port, bare.encode())

    run(scenario())


NO_REQUESTS = {
    "TLS": bytes.fromhex("16030100a5010000a10303") + b"\0" * 160,
    "HTTP/2": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    "two lengths": b"PUT /s HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "a target that is no text": b"GET /\xff HTTP/1.1\r\nHost: x\r\n\r\n",
    "a length that is none": b"PUT /k HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
}


@pytest.mark.slow
def test_malformed_http_gets_400_and_rate_limited_log_lines(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    server_log = logging.getLogger("aiohttp.server")
    one_line = OneLine()
    server_log.addFilter(one_line)

    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            for data in (*NO_REQUESTS.values(), *NO_REQUESTS.values()):
                head, _, body = (await exchange(ask.node.client_port, data)).partition(b"\r\n\r\n")
                assert b" 400 " in head.partition(b"\n")[0]
                assert json.loads(body)["error"].startswith("expected an HTTP request, with "), "nothing is repeated"
            assert (await ask("PUT", "/key", b"x"))[0] == 204

    try:
        run(scenario())
    finally:
        server_log.removeFilter(one_line)
    lines = [record for record in caplog.records if record.levelno >= logging.WARNING]
    assert 0 < len(lines) <= len(NO_REQUESTS)
    assert all("expected an HTTP request" in line.getMessage() and line.exc_info is None for line in lines)


@pytest.mark.slow
def test_idle_clients_are_disconnected_at_the_client_limit(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with serving(tmp_path, "--max-clients", "4") as ask:
            silent = [await asyncio.open_connection("127.0.0.1", ask.node.client_port) for _ in range(20)]
            for number in range(3):
                assert (await ask("PUT", f"/{number}", b"x"))[0] == 204
            for reader, _ in silent[:16]:
                assert await reader.read() == b"", "disconnected"
            for _, writer in silent:
                writer.close()

    run(scenario())
    assert len([line for line in caplog.messages if "which is the limit" in line]) == 1


@pytest.mark.slow
def test_longest_idle_client_is_disconnected_at_the_client_limit(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path, "--max-clients", "3") as ask:

            async def is_served(reader, writer):
                writer.write(b"PUT /key HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
                return (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 204")

            async def connect():
                connection = await asyncio.open_connection("127.0.0.1", ask.node.client_port)
                writers.callback(connection[1].close)
                assert await is_served(*connection)
                return connection

            with ExitStack() as writers:
                first, longest_idle, third = [await connect() for _ in range(3)]
                assert await is_served(*first)
                await connect()
                assert await is_served(*first)
                assert await is_served(*third)
                assert await asyncio.wait_for(longest_idle[0].read(), 10) == b""  # before its idle timeout

    run(scenario())


@pytest.mark.slow
def test_a_client_that_has_sent_nothing_is_disconnected_at_the_client_limit(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path, "--max-clients", "3") as ask:
            reader, silent = await asyncio.open_connection("127.0.0.1", ask.node.client_port)
            assert (await ask("PUT", "/key", b"x"))[0] == 204
            others = [await asyncio.open_connection("127.0.0.1", ask.node.client_port) for _ in range(2)]
            assert await reader.read() == b"", "disconnected"
            for writer in (silent, *(writer for _, writer in others)):
                writer.close()

    run(scenario())


@pytest.mark.slow
def test_an_absent_key_has_revision_0(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert (await ask("PUT", "/new", b"1", {"If-Match": '"0"'}))[0] == 204
            assert (await ask("PUT", "/new", b"2", {"If-Match": '"0"'}))[0] == 412

    run(scenario())


@pytest.mark.slow
def test_unfinished_upload_gets_503_when_the_node_stops(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            reader, writer = await asyncio.open_connection("127.0.0.1", ask.node.client_port)
            writer.write(b"PUT /slow HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n1")
            while not ask.node.api.uploads.count:
                await asyncio.sleep(0.01)
            ask.node.api.give_up_uploads()
            assert (await reader.readline()).startswith(b"HTTP/1.1 503")
            writer.close()

    run(scenario())


@pytest.mark.slow
def test_client_in_mid_request_is_not_disconnected_at_the_client_limit(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path, "--max-clients", "2") as ask:
            reader, writer = await asyncio.open_connection("127.0.0.1", ask.node.client_port)
            writer.write(b"PUT /slow HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n1")
            for _ in range(5):
                assert (await ask("GET", "/nothing", headers={"Connection": "close"}))[0] == 404
            writer.write(b"2")
            assert (await reader.readline()).startswith(b"HTTP/1.1 204")
            writer.close()

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(
    ("first", "status", "is_given_up"),
    [
        pytest.param("GET /large HTTP/1.1\r\nHost: x\r\n\r\n" * 32, b"200", False, id="does not read"),
        pytest.param("GET /large HTTP/1.1\r\nHost: x\r\n\r\n" * 32, b"200", True, id="does not read, given up"),
        pytest.param(
            "PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: 9999999\r\n\r\n", b"413", False, id="does not send"
        ),
    ],
)
def test_stalled_clients_at_the_client_limit_do_not_delay_a_new_client(
    tmp_path: Path, first: str, status: bytes, is_given_up: bool
) -> None:
    async def scenario() -> None:
        async with serving(tmp_path, "--max-clients", "2") as ask:
            assert (await ask("PUT", "/large", b"x" * MAX_VALUE_BYTES, {"Connection": "close"}))[0] == 204
            writers = []
            for _ in range(2):
                reader, writer = await asyncio.open_connection("127.0.0.1", ask.node.client_port, limit=1024)
                writer.write(first.encode())
                assert status in await reader.readline()
                writers.append(writer)
            server = ask.node._runner.server
            assert server is not None
            for connection in server.connections if is_given_up else ():
                connection.force_close()  # as aiohttp does after an error
            async with asyncio.timeout(5):  # aiohttp would wait ten seconds for a body, and for ever for a reader
                assert (await ask("GET", "/nothing"))[0] == 404
            for writer in writers:
                writer.transport.abort()

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "value", "sweep_seconds"),
    [
        pytest.param("_READ_SECONDS", 0.05, 0.02, id="too slowly"),
        pytest.param("MAX_UNREAD_BYTES", 1 << 14, 0.02, id="too much"),
        pytest.param("MAX_UNREAD_BYTES", 1 << 14, 600, id="too much at once"),
    ],
)
def test_clients_that_do_not_read_their_responses_are_disconnected(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    name: str,
    value: float,
    sweep_seconds: float,
) -> None:
    monkeypatch.setattr(http_port, "_SWEEP_SECONDS", sweep_seconds)
    monkeypatch.setattr(clients if name == "_READ_SECONDS" else http_port, name, value)

    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            assert (await ask("PUT", "/large", b"x" * MAX_VALUE_BYTES))[0] == 204
            writers = []
            for _ in range(3):
                _, writer = await asyncio.open_connection("127.0.0.1", ask.node.client_port, limit=1024)
                writer.write(b"GET /large HTTP/1.1\r\nHost: x\r\n\r\n" * 32)  # more than the system takes for it
                writers.append(writer)
            while "a client does not read its answers, and is disconnected" not in caplog.messages:
                await asyncio.sleep(0.01)
            for writer in writers:
                writer.close()
            monkeypatch.undo()  # less than one answer is no limit to live with
            assert (await ask("GET", "/large"))[0] == 200

    run(scenario())
