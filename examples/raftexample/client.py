"""Client: asks the nodes of a store, and knows what became of each request.

A write has three ends: done, certain never to happen (RefusedError), and unknown (UnknownOutcomeError): it may have
happened, or may yet. Nothing is sent twice behind the caller's back. To send a write again oneself, give it an `Once`.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from pyraft.pem_files import client_context, renewing_context

from .json_bytes import from_bytes, to_bytes

REQUEST_SECONDS: Final = 10.0
"""Longer than a node keeps a request waiting, so that the node's own answer comes first."""
SILENCE_SECONDS: Final = 15.0
"""A watch that has no line for so long is lost: a node sends one at least every 10."""

Key = str | bytes


class RefusedError(Exception):
    """The request has changed nothing, and never will."""


class UnavailableError(RefusedError):
    """The node could not serve the request; another one may."""


class ConditionFailedError(RefusedError):
    """A condition does not hold. `failed`: its place; `revision`: that of its key now, 0 if it is absent."""

    def __init__(self, reason: str, failed: int, revision: int) -> None:
        super().__init__(reason)
        self.failed = failed
        self.revision = revision


class HistoryLostError(RefusedError):
    """The changes since then are forgotten. `oldest`: the oldest revision from which a watch can begin."""

    def __init__(self, reason: str, oldest: int) -> None:
        super().__init__(reason)
        self.oldest = oldest


class UnknownOutcomeError(Exception):
    """The write may have happened, or may yet; a read has merely failed."""


class SessionExpiredError(UnknownOutcomeError):
    """The group has forgotten the session: this attempt has changed nothing, an earlier one may have."""


class UnauthorizedError(RefusedError):
    """The node asks for a token, or does not know the one that it was shown."""


class ForbiddenError(RefusedError):
    """The node knows the token, and it may not do this there."""


class ProtocolError(Exception):
    """An answer that a node must not give. It does not say whether a write has happened."""


class BadRequestError(ProtocolError):
    """The node does not understand the request, and says what it expected. Nothing was changed."""


class Once(NamedTuple):
    """The name of a write: sent again under the same one, by way of any node, it is applied once."""

    session: int
    """From `Client.register`."""
    number: int
    """Another one for each write of the session, growing; no more than 64 may be under way. One that is used again for
    another write raises RefusedError."""


class Found(NamedTuple):
    """A key with its value, and the revision at which it was written."""

    key: bytes
    value: bytes
    revision: int


class Page(NamedTuple):
    """Some keys in order, as of `revision`. `after`: the next page begins after this key; None: it was the last."""

    revision: int
    found: list[Found]
    after: bytes | None


class Changes(NamedTuple):
    """All that a revision has changed below the prefix of a watch, by key; None: deleted. To go on later, watch from
    `revision + 1`.
    """

    revision: int
    changes: dict[bytes, bytes | None]


@dataclass(frozen=True)
class NodeStatus:
    """The status that a node gives of itself."""

    id: int
    role: str
    term: int
    leader: int
    commit: int
    applied: int
    first_index: int
    digest: str
    members: tuple[int, ...]
    voters: tuple[int, ...]


class Client:
    """Speaks to the nodes whose URLs, by id, are in `urls`, a mapping that its owner may go on changing.

    Half of the `seconds` for an answer may go by until there is a connection: a machine that is switched off has
    certainly done nothing.
    """

    def __init__(
        self,
        urls: Mapping[int, str],
        *,
        seconds: float = REQUEST_SECONDS,
        token: str = "",
        authority: Path | None = None,
    ) -> None:
        """Show `token`, if nodes ask for one; trust certificates of `authority`, if theirs is not a public one. Raises
        OSError if its file cannot be read.

        A token for nodes that are all at https goes to no other place, whatever a node says of the others.
        """
        self._urls = urls
        self._is_secret = bool(token and urls) and all(map(_is_encrypted, urls.values()))
        self._seconds = seconds
        self._connect_seconds = seconds / 2
        trusted = renewing_context(lambda: client_context(authority), authority) if authority is not None else True
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, ssl=trusted),
            headers={"Authorization": f"Bearer {token}"} if token else None,
            timeout=aiohttp.ClientTimeout(total=seconds, sock_connect=self._connect_seconds),
            middlewares=(_send_once,),
        )

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._session.close()

    # -- keys

    async def put(
        self, node: int, key: Key, value: bytes, *, revision: int | None = None, once: Once | None = None
    ) -> int:
        """Write by way of `node`; return the store's revision once it is committed and applied there.

        `revision`: write only if the key was last written at that revision, 0 for a key that is absent; else raises
        ConditionFailedError.
        """
        return await self._write("PUT", node, key, value, revision, once)

    async def delete(self, node: int, key: Key, *, revision: int | None = None, once: Once | None = None) -> int:
        """Delete by way of `node`, as `put`; a key that is absent is no error."""
        return await self._write("DELETE", node, key, None, revision, once)

    async def _write(
        self, method: str, node: int, key: Key, value: bytes | None, revision: int | None, once: Once | None
    ) -> int:
        headers = _headers(once)
        if revision is not None:
            headers |= {"If-Match": f'"{revision}"'} if revision else {"If-None-Match": "*"}
        answer = await self._ask(method, node, _path(key), value, headers)
        return answer.revision

    async def get(self, node: int, key: Key, *, stale: bool = False) -> bytes | None:
        """Read by way of `node`: linearizable, unless `stale` asks for what it has at hand. None: there is no value."""
        found = await self.find(node, key, max_age=float("inf") if stale else 0.0)
        return found.value if found is not None else None

    async def find(self, node: int, key: Key, *, max_age: float = 0.0) -> Found | None:
        """Return a key with its revision. `max_age`: the seconds by which it may be out of date."""
        query = f"?max_age={max_age}" if max_age else ""
        answer = await self._ask("GET", node, _path(key) + query, expected=(200, 404))
        if answer.status == HTTPStatus.NOT_FOUND:
            return None
        return Found(key if isinstance(key, bytes) else key.encode(), answer.body, answer.revision)

    async def page(
        self, node: int, prefix: Key = b"", *, after: Key | None = None, limit: int = 1000, max_age: float = 0.0
    ) -> Page:
        """Return the next keys that begin with `prefix`, `limit` at most."""
        query = {"prefix": prefix, "limit": limit, "max_age": max_age} | ({} if after is None else {"after": after})
        said = (await self._ask("GET", node, f"/-/keys?{urlencode(query)}")).json
        found = [Found(to_bytes(one["key"]), to_bytes(one["value"]), one["revision"]) for one in said["keys"]]
        return Page(said["revision"], found, to_bytes(said["after"]) if said["after"] is not None else None)

    async def transact(self, node: int, transaction: Mapping[str, object], *, once: Once | None = None) -> int:
        """Carry out several writes or none; return the store's revision. `transaction`: as in docs/raftexample.md; see
        `write_all`. Raises ConditionFailedError.
        """
        body = json.dumps(transaction).encode()
        answer = await self._ask("POST", node, "/-/txn", body, _headers(once))
        return int(answer.json["revision"])

    async def register(self, node: int) -> int:
        """Return the number of a new session, for `Once`."""
        return int((await self._ask("POST", node, "/-/sessions", expected=(201,))).json["session"])

    async def watch(
        self, node: int, prefix: Key = b"", *, since: int | None = None, until: int | None = None
    ) -> AsyncGenerator[Changes, None]:
        """Yield what changes below `prefix`, from revision `since` or from now on, to `until` or for as long as `node`
        serves.

        The first one is empty, and tells from where on; more such come when nothing has changed for a while, and at the
        end. Raises HistoryLostError if the changes since then are forgotten, UnavailableError if another node is to be
        asked.
        """
        query: dict[str, object] = {"prefix": prefix, "from": since, "to": until}
        path = f"/-/watch?{urlencode({name: value for name, value in query.items() if value is not None})}"
        url = self._urls[node] + path
        revision = 0
        try:
            async with await self._open_stream(url) as response:
                async for line in response.content:
                    changes = _changes(url, line)
                    revision = changes.revision
                    yield changes
        except (aiohttp.ClientError, OSError, TimeoutError, _CutOffError) as error:
            raise UnavailableError(f"the watch at {url} has ended: {_reason(error)}") from error
        if until is None or revision < until:
            raise UnavailableError(f"the watch at {url} has ended")

    async def _open_stream(self, url: str) -> aiohttp.ClientResponse:
        """Return an answer that has to begin in the usual time, and may then go on for as long as lines come."""
        self._check_place(url)
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=self._connect_seconds, sock_read=SILENCE_SECONDS)
        async with asyncio.timeout(self._seconds):
            response = await self._session.get(url, timeout=timeout, read_bufsize=1 << 24)
        if response.status != HTTPStatus.OK:
            async with response:
                raise _error(url, response.status, await response.read())
        return response

    async def export(self, node: int) -> tuple[int, dict[bytes, bytes]]:
        """Return a revision, and all keys with their values as of it, however quickly the store changes.

        Raises BadRequestError if the node runs release 0.4 or an earlier one: use `read_all` there.
        """
        url = f"{self._urls[node]}/-/export"
        values: dict[bytes, bytes] = {}
        try:
            async with await self._open_stream(url) as response:
                head = json.loads(await response.content.readline())
                revision, count = int(head["revision"]), int(head["keys"])
                async for line in response.content:
                    if line.endswith(b"\n"):
                        said = json.loads(line)
                        values[to_bytes(said["key"])] = to_bytes(said["value"])
        except (aiohttp.ClientError, OSError, TimeoutError, _CutOffError) as error:
            raise UnavailableError(f"{_node(url)} did not send its keys: {_reason(error)}") from error
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            raise ProtocolError(f"expected the answer of a node at {url}: {error!r:.100}") from None
        if len(values) != count:
            raise UnavailableError(f"{_node(url)} has sent {len(values)} of its {count} keys")
        return revision, values

    async def read_all(self, node: int, prefix: Key = b"") -> tuple[int, dict[bytes, bytes]]:
        """Return all keys below `prefix` with their values, as of one revision, and that revision.

        After each page comes what has changed since the one before it. Raises HistoryLostError if that was too much:
        read again.
        """
        values: dict[bytes, bytes] = {}
        page = await self.page(node, prefix)
        while True:
            values.update((found.key, found.value) for found in page.found)
            if page.after is None:
                return page.revision, values
            before, page = page.revision, await self.page(node, prefix, after=page.after)
            if page.revision > before:
                async for _, changes in self.watch(node, prefix, since=before + 1, until=page.revision):
                    apply_changes(values, changes)

    # -- members and status

    async def status(self, node: int) -> NodeStatus:
        """Return the status of a node; it answers whether or not there is a leader."""
        fields = await self.describe(node)
        return NodeStatus(
            fields["id"],
            fields["role"],
            fields["term"],
            fields["leader"],
            fields["commit"],
            fields["applied"],
            fields["first_index"],
            fields["digest"],
            tuple(member["id"] for member in fields["members"]),
            tuple(member["id"] for member in fields["members"] if member["role"] == "voter"),
        )

    async def describe(self, node: int) -> dict[str, Any]:
        """Return all that a node says of itself."""
        return (await self._ask("GET", node, "/-/status")).json

    async def members(self, node: int) -> dict[str, Any]:
        """Return the members as `node` knows them, with the leader and their version."""
        return (await self._ask("GET", node, "/-/members")).json

    async def change_members(
        self,
        node: int,
        *,
        add: Mapping[int, str] | None = None,
        learners: Mapping[int, str] | None = None,
        remove: Collection[int] = (),
        version: int | None = None,
        force: bool = False,
    ) -> None:
        """Let several join and leave at once, by way of `node`; returning means that it is done.

        `version`: only if the members are still at it (`members`). `force`: even if those left can decide nothing now.
        """
        change = {
            "add": {str(id): url for id, url in (add or {}).items()},
            "learners": {str(id): url for id, url in (learners or {}).items()},
            "remove": sorted(remove),
            "version": version,
        }
        query = "?force=true" if force else ""
        await self._ask("PATCH", node, f"/-/members{query}", json.dumps(change).encode())

    async def transfer(self, node: int, to: int = 0) -> int:
        """Let voter `to` lead, or the one that has most of the log; return who leads then."""
        return int((await self._ask("POST", node, f"/-/transfer?to={to}")).json["leader"])

    async def snapshot(self, node: int) -> int:
        """Have `node` make a snapshot now; return its index."""
        return int((await self._ask("POST", node, "/-/snapshot")).json["index"])

    async def raise_format(self, node: int, to: int) -> None:
        """Lift the store to format `to`, for ever. Each member has to know it: `newest_format` in `describe`."""
        await self._ask("POST", node, f"/-/format?to={to}")

    async def advance_revision(self, node: int, to: int) -> int:
        """Set the revision of the store to `to`, unless it is higher; return it. This ends all watches."""
        return int((await self._ask("POST", node, f"/-/revision?to={to}")).json["revision"])

    async def _ask(
        self,
        method: str,
        node: int,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        expected: Collection[int] = (200, 204),
    ) -> _Answer:
        """Return the answer. Raises what it stands for if it has another status than `expected`."""
        url = self._urls[node] + path
        answer = await self._send(method, url, body, headers)
        if answer.status == HTTPStatus.TEMPORARY_REDIRECT:  # aiohttp would keep the token back
            answer = await self._send(method, answer.place, body, headers)
        if answer.status not in expected:
            raise _error(f"{method} {url}", answer.status, answer.body)
        return answer

    async def _send(self, method: str, url: str, body: bytes | None, headers: Mapping[str, str] | None) -> _Answer:
        self._check_place(url)
        headers = {"Content-Type": "application/octet-stream", **(headers or {})}
        try:
            async with self._session.request(
                method, URL(url, encoded=True), data=body, headers=headers, allow_redirects=False
            ) as response:
                tag, place = (response.headers.get(name, "") for name in ("ETag", "Location"))
                return _Answer(response.status, await response.read(), tag, place)
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, ValueError) as error:
            raise UnavailableError(f"{_node(url)} cannot be reached: {_reason(error)}") from error
        except (aiohttp.ClientError, OSError, TimeoutError, _CutOffError) as error:
            raise UnknownOutcomeError(f"{_node(url)} did not answer: {_reason(error)}") from error

    def _check_place(self, url: str) -> None:
        """Raise UnavailableError if others could read the token on its way."""
        if self._is_secret and not _is_encrypted(url):
            raise UnavailableError(f"{_node(url)} is not asked: the token would be sent without encryption")


def _reason(error: Exception) -> str:
    """Return why there was no answer, for people."""
    if isinstance(error, aiohttp.ClientConnectorError):
        error = error.os_error
    if isinstance(error, TimeoutError):
        return "no answer in time"
    if isinstance(error, _CutOffError):
        return "it has closed the connection"
    if isinstance(error, ConnectionRefusedError):  # asyncio's own text has the address once more
        return "nobody listens there"
    return str(error) or repr(error)


def _is_encrypted(url: str) -> bool:
    return url.lower().startswith("https://")


def _node(url: str) -> str:
    """Return the URL of the node itself."""
    return "/".join(url.split("/")[:3])


def write_all(
    writes: Mapping[bytes, bytes | None], conditions: Sequence[Mapping[str, object]] = ()
) -> dict[str, object]:
    """Return the transaction that writes several values, and deletes the keys that have None."""
    do = [
        {"delete": from_bytes(key)} if value is None else {"put": from_bytes(key), "value": from_bytes(value)}
        for key, value in writes.items()
    ]
    return {"if": list(conditions), "do": do}


def apply_changes(values: dict[bytes, bytes], changes: Mapping[bytes, bytes | None]) -> None:
    """Bring a copy of keys and values up to date with what a watch has shown."""
    for key, value in changes.items():
        if value is None:
            values.pop(key, None)
        else:
            values[key] = value


class _Answer(NamedTuple):
    status: int
    body: bytes
    tag: str
    place: str
    """The URL where the request is to be sent instead."""

    @property
    def json(self) -> dict[str, Any]:
        try:
            said = json.loads(self.body)
        except (ValueError, RecursionError):
            said = None
        if not isinstance(said, dict):
            raise ProtocolError(f"expected the answer of a node, got {self.body[:60]!a}")
        return said

    @property
    def revision(self) -> int:
        """The revision in the ETag."""
        try:
            return int(self.tag.removeprefix("W/").strip('"'))  # a proxy that compresses makes tags weak
        except ValueError:
            raise ProtocolError(f"expected a revision as ETag, got {self.tag[:60]!a}") from None


class _CutOffError(Exception):
    """The connection broke after the request had been sent, or part of it."""


async def _send_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keep aiohttp from sending a PUT again, by itself, when the connection broke: the first may have been done."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise _CutOffError(repr(error)) from error


def _path(key: Key) -> str:
    return "/" + quote(key, safe="")


def _headers(once: Once | None) -> dict[str, str]:
    return {"Idempotency-Key": f"{once.session}-{once.number}"} if once is not None else {}


def _changes(url: str, line: bytes) -> Changes:
    """Return what a line of a watch says. Raises the error that it may say instead."""
    said = json.loads(line)
    if "error" in said:
        raise _error(url, HTTPStatus.SERVICE_UNAVAILABLE, line)
    return Changes(said["revision"], {to_bytes(one["key"]): _value(one) for one in said["changes"]})


def _value(change: Mapping[str, object]) -> bytes | None:
    return None if change.get("deleted") else to_bytes(change["value"])


def _error(request: str, status: int, body: bytes) -> Exception:
    """Return the error that an answer stands for."""
    try:
        said = json.loads(body)
        reason, code = str(said["error"]), said["code"]
        match code:
            case "unknown_outcome":
                return UnknownOutcomeError(reason)
            case "session_expired":
                return SessionExpiredError(reason)
            case "condition_failed":
                return ConditionFailedError(reason, said["failed"], said["revision"])
            case "history_lost":
                return HistoryLostError(reason, said["oldest"])
            case "not_served" | "too_many_requests" | "removed":
                return UnavailableError(reason)
            case "unauthorized":
                return UnauthorizedError(reason)
            case "forbidden" | "misdirected_request":
                return ForbiddenError(reason)
            case "change_refused" | "full" | "number_reused":
                return RefusedError(reason)
            case "bad_request" | "too_large" | "key_too_long":
                return BadRequestError(reason)
    except (ValueError, KeyError, TypeError):
        pass
    text = f"{request} was answered with {status}: {body[:200].decode(errors='backslashreplace').strip()}"
    if status > HTTPStatus.INTERNAL_SERVER_ERROR:  # whoever stands between may have passed the request on
        return UnknownOutcomeError(text)
    if HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR:
        return BadRequestError(text)
    return ProtocolError(text)
