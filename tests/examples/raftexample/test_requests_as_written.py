"""The store carries out a request as it is written, or refuses it and changes nothing."""

import io
import json
import sys
from contextlib import closing
from http.client import HTTPConnection, IncompleteRead
from urllib.parse import urlsplit

import pytest
from plain_http import ask, relay, send
from store_cluster import StoreCluster
from token_files import replace_tokens
from waiting import blocking_until

from examples.raftexample.ctl import main

pytestmark = pytest.mark.slow

PUT = '{"put": "key", "value": "new"}'
LEARNER = '"learners": {"2": "127.0.0.1:2"}'


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with StoreCluster(tmp_path_factory.mktemp("store"), 1, "--go-compat") as cluster:
        url = cluster.url(cluster.leader())
        assert send(url, "PUT", "/key", "old")[0] == 204
        yield url


def state_of(url):
    return ask(url, "GET", "/-/keys"), ask(url, "GET", "/-/members")


def ctl(url, *arguments):
    return main(["--endpoints", url, *arguments])


@pytest.mark.parametrize(
    ("method", "target", "body", "headers", "words"),
    [
        ("PUT", "/key", "new", {"If-None-Match": '"*"'}, "without quotes"),
        ("DELETE", "/key", None, {"If-None-Match": '"9", W/"2-gzip"'}, "without quotes"),
        ("PUT", "/key", "new", {"Idempotency-Key": "1-1", "idempotency-key": "1-2"}, "two values"),
        ("POST", "/-/txn", f'{{"if": [{{"key": "key", "exists": false}}], "if": [], "do": [{PUT}]}}', {}, "'if'"),
        ("POST", "/-/txn", '{"do": [{"delete": "key", "delete": "other"}]}', {}, "'delete'"),
        ("GET", "/-/keys?prefix=a&prefix=k", None, {}, "two values"),
        ("GET", "/-/watch?from=2&to=2&from=3", None, {}, "two values"),
        ("GET", "/key?consistency=linearizable&max_age=9", None, {}, "only one"),
        ("POST", "/-/members", '{"id": 2, "url": "127.0.0.1:2", "isLearner": true}', {}, "no other field"),
        ("PATCH", "/-/members", f'{{"remove": [1], "remove": [], {LEARNER}}}', {}, "'remove'"),
        ("PATCH", "/-/members", '{"learners": {"2": "127.0.0.1:2", "02": "127.0.0.1:3"}}', {}, "once"),
        ("PATCH", "/-/members", f'{{"version": true, {LEARNER}}}', {}, "expected a change"),
        ("PATCH", "/-/members?version=99", f'{{"version": 1, {LEARNER}}}', {}, "different versions"),
        ("PATCH", "/-/members", f"{{{LEARNER}}}", {"If-Match": '"99"'}, "are for keys"),
        ("DELETE", "/1", None, {"If-Match": '"2"'}, "are for keys"),
        ("DELETE", "/1", None, {"Idempotency-Key": "1-1"}, "are for keys"),
        ("POST", "/2?learner=true", "http://127.0.0.1:2", {}, "no parameter"),
    ],
)
def test_request_of_which_a_part_would_be_ignored_gets_400(url, method, target, body, headers, words):
    before = state_of(url)
    status, answer = send(url, method, target, body, headers)
    assert (status, words in json.loads(answer)["error"]) == (400, True), answer
    assert state_of(url) == before


def test_repeated_value_and_appended_after_are_accepted(url):
    assert ask(url, "GET", "/-/keys?prefix=k&prefix=k&after=z&after=a")["keys"][0]["key"] == "key"


@pytest.mark.parametrize("key", ["1", "0x1"])
def test_ctl_deletes_a_key_that_looks_like_a_member(url, key):
    before = ask(url, "GET", "/-/members")
    assert [ctl(url, *words) for words in (("put", key, "value"), ("del", key), ("get", key))] == [0, 0, 1]
    assert ask(url, "GET", "/-/members") == before


def test_cas_takes_a_dash_only_from_the_standard_input(url, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"-")))
    assert ctl(url, "cas", "dash", "-", "--revision", "0") == 3
    assert ctl(url, "cas", "dash", "-", "--revision", "0", "--stdin") == 0
    assert send(url, "GET", "/dash") == (200, b"-")


def test_get_takes_an_endpoint_with_a_path_only_if_a_proxy_removes_the_path(url, capsys):
    def remove_path(request):
        request.path = request.path.removeprefix("/v3")
        return request.forward()

    assert send(url, "PUT", "/v3/key", "another key")[0] == 204
    assert ctl(f"{url}/v3", "get", "key") == 3
    with relay(url, remove_path) as proxy:
        assert ctl(f"{proxy}/v3", "get", "key") == 0
    assert capsys.readouterr().out == "old\n"


@pytest.mark.parametrize(
    "words", [("--endpoints", "127.0.0.1:1/a?b", "get", "key"), ("replace", "1", "4=127.0.0.1:2,4=127.0.0.1:3")]
)
def test_ctl_refuses_a_command_line_of_which_a_part_would_be_ignored(url, words):
    with pytest.raises(SystemExit, match="2"):
        ctl(url, *words)


def test_revoked_token_ends_its_watch_and_its_export_and_no_other(tmp_path):
    def bearer(name):
        return {"Authorization": f"Bearer {name * 8}"}

    def allow(*names):
        replace_tokens(tokens, "".join(f"{name} write {name * 8}\n" for name in names))

    def begin(path, name):
        connection = HTTPConnection(urlsplit(url).netloc, timeout=30)
        connection.request("GET", path, headers=bearer(name) | {"Connection": "close"})
        response = connection.getresponse()
        assert "revision" in json.loads(response.readline())
        return closing(response)

    tokens = tmp_path / "tokens"
    allow("gone", "kept")
    with StoreCluster(tmp_path, 1, "--tokens-file", str(tokens)) as cluster:
        url = cluster.url(cluster.leader())
        for number in range(8):  # more than the buffers of a connection hold
            assert send(url, "PUT", f"/{number}", bytes(1 << 20), bearer("kept"))[0] == 204
        with begin("/-/watch", "gone") as gone, begin("/-/watch", "kept") as kept, begin("/-/export", "gone") as export:
            allow("kept")
            blocking_until(lambda: send(url, "GET", "/-/members", None, bearer("gone"))[0] == 401)
            assert send(url, "PUT", "/password", "changed", bearer("kept"))[0] == 204
            assert any(b"changed" in line for line in kept)
            rest = gone.read()
            assert (b"changed" in rest, json.loads(rest.splitlines()[-1])["code"]) == (False, "unauthorized")
            with pytest.raises((IncompleteRead, ConnectionError)):
                export.read()
