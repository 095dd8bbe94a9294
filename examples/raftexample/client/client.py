"""Client: sends each request to the one node that its caller names.

It never retries on its own. To retry a write safely, pass a `Once`.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import aclosing
from http import HTTPStatus
from pathlib import Path
from types import TracebackType
from typing import Any, Final
from urllib.parse import quote, urlencode

from pyraft.user_input import InputError, typed_text

from ..json_bytes import from_bytes, to_bytes
from .answers import MALFORMED, Answer, changes_in, error_of
from .checks import as_bytes
from .errors import ProtocolError, UnavailableError, UnknownOutcomeError
from .values import Changes, Export, Found, Key, NodeStatus, Once, Page, encode_transaction, write_all
from .wire import Wire, WireError, origin

REQUEST_SECONDS: Final = 10.0
"""The default request timeout. It exceeds a node's own timeout, so that the node's error response arrives first."""


class Client:
    """An HTTP client for the nodes in `urls`, a mapping from node ID to URL that the caller may keep updating.

    `seconds` is the request timeout. Connecting times out after half of it, so that a request to a machine that is
    switched off is known to have had no effect.
    """

    def __init__(
        self,
        urls: Mapping[int, str],
        *,
        seconds: float = REQUEST_SECONDS,
        token: str = "",
        authority: Path | None = None,
    ) -> None:
        """Create a client that sends the bearer `token`, if any, and trusts the private CA file `authority`, if any.

        Raises OSError if that file cannot be read. If all initial `urls` use https, the token is never sent
        unencrypted, whatever addresses a node reports.
        """
        if not isinstance(token or "", str):
            raise TypeError(f"the token is of type {type(token).__name__}; expected text")
        if not (token := typed_text(token or "")).isprintable():
            raise InputError("expected a token of one line")
        self.cluster_id = ""
        """The store from which the latest export or watch has come."""
        self.origin = ""
        """What the latest grant or renewal has named the store's history. A recovery changes it."""
        self._urls = urls
        self._is_secret = bool(token and urls) and all(map(_is_encrypted, urls.values()))
        self._wire = Wire(seconds, {"Authorization": f"Bearer {token}"} if token else {}, authority)

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._wire.close()

    # -- keys

    async def put(
        self,
        node: int,
        key: Key,
        value: bytes,
        *,
        revision: int | None = None,
        lease: int = 0,
        once: Once | None = None,
    ) -> int:
        """Write a key through `node`, and return the store's revision once that node has applied the write.

        With `revision`, write only if the key was last written at that revision (0: only if it is absent). Otherwise
        raise ConditionFailedError. With `lease`, the key is deleted when that ends.
        """
        headers = _headers(once)
        if revision is not None:
            headers |= {"If-Match": f'"{revision}"'} if revision else {"If-None-Match": "*"}
        path = _path(key) + (f"?lease={lease}" if lease else "")
        return (await self._ask("PUT", node, path, as_bytes("value", value), headers)).revision

    async def delete(self, node: int, key: Key, *, revision: int | None = None, once: Once | None = None) -> int:
        """Delete a key through `node`, with the same options and result as `put`. An absent key is not an error.

        It sends a transaction, because with --go-compat `DELETE /3` would remove member 3.
        """
        name = as_bytes("key", key)
        conditions = [] if revision is None else [{"key": from_bytes(name), "revision": revision}]
        return await self.transact(node, write_all({name: None}, conditions), once=once)

    async def get(self, node: int, key: Key, *, stale: bool = False) -> bytes | None:
        """Return a key's value, or None if absent. The read is linearizable unless `stale` allows the local state."""
        found = await self.find(node, key, max_age=float("inf") if stale else 0.0)
        return found.value if found is not None else None

    async def find(self, node: int, key: Key, *, max_age: float = 0.0) -> Found | None:
        """Return a key's value and revision, or None if absent. The result may be up to `max_age` seconds stale."""
        query = f"?max_age={quote(str(max_age))}" if max_age else ""
        answer = await self._ask("GET", node, _path(key) + query, expected=(200, 404))
        if answer.status == HTTPStatus.NOT_FOUND:
            if not answer.has_code("not_found"):
                await self._check_reaches_node(self._urls[node] + _path(key))
            return None
        return Found(as_bytes("key", key), answer.body, answer.revision)

    async def _check_reaches_node(self, url: str) -> None:
        """Raise UnavailableError if a 404 for `url` was a proxy's own, and not a node's with a replaced error page.

        A node refuses an invalid `max_age` with 400. The path stays the same, because a proxy may hide other ones.
        """
        answer = await self._send("GET", f"{url}?max_age=invalid", None, None)
        if answer.status == HTTPStatus.NOT_FOUND:
            raise UnavailableError(f"{origin(url)} answers 404 without asking a node; check the address and the proxy")

    async def page(
        self, node: int, prefix: Key = b"", *, after: Key | None = None, limit: int = 1000, max_age: float = 0.0
    ) -> Page:
        """Return a page of up to `limit` keys that begin with `prefix`, starting after the key `after`."""
        query = {"prefix": prefix, "limit": limit, "max_age": max_age} | ({} if after is None else {"after": after})
        document = (await self._ask("GET", node, f"/-/keys?{urlencode(query)}")).json
        found = [Found(to_bytes(one["key"]), to_bytes(one["value"]), one["revision"]) for one in document["keys"]]
        return Page(document["revision"], found, to_bytes(document["after"]) if document["after"] is not None else None)

    async def transact(self, node: int, transaction: Mapping[str, object], *, once: Once | None = None) -> int:
        """Apply several writes atomically, and return the store's revision. Raises ConditionFailedError.

        docs/raftexample.md describes the format of `transaction`, and `write_all` builds one.
        """
        return int((await self.run(node, transaction, once=once))["revision"])

    async def run(
        self, node: int, transaction: Mapping[str, object] | bytes, *, once: Once | None = None
    ) -> dict[str, Any]:
        """Like `transact`, but return the whole answer. It also takes the result of `encode_transaction`."""
        body = transaction if isinstance(transaction, bytes) else encode_transaction(transaction)
        return (await self._ask("POST", node, "/-/txn", body, _headers(once))).json

    async def register(self, node: int) -> int:
        """Return the number of a new session, for `Once`."""
        return int((await self._ask("POST", node, "/-/sessions", expected=(201,))).json["session"])

    async def watch(
        self, node: int, prefix: Key = b"", *, since: int | None = None, until: int | None = None, cluster_id: str = ""
    ) -> AsyncGenerator[Changes, None]:
        """Yield the changes under `prefix`, from revision `since` (default: now) to `until` (default: no end).

        The first item has no changes and gives the revision just before the start. Empty items also arrive after idle
        periods and at the end. Raises HistoryLostError if the requested changes are no longer kept or the store is
        not that of `cluster_id`, and UnavailableError if the caller should continue on another node.
        """
        query: dict[str, object] = {"prefix": prefix, "from": since, "to": until}
        path = f"/-/watch?{urlencode({name: value for name, value in query.items() if value is not None})}"
        url = self._urls[node] + path
        revision = 0
        async with aclosing(self._stream(url, {"Pyraft-Cluster-Id": cluster_id} if cluster_id else {})) as stream:
            async for lines in stream:
                for line in lines.splitlines():
                    changes, store = changes_in(url, line)
                    self.cluster_id, revision = store or self.cluster_id, changes.revision
                    yield changes
        if until is None or revision < until:
            raise UnavailableError(f"the watch at {url} has ended")

    async def _stream(self, url: str, headers: Mapping[str, str]) -> AsyncGenerator[bytes, None]:
        """Yield the lines of a streaming response, as many at once as have arrived whole."""
        self._check_place(url)
        rest = bytearray()  # Behind a proxy, a node's death can look like the end of its answer.
        try:
            async with aclosing(self._wire.stream(url, headers)) as pieces:
                async for status, piece in pieces:
                    if status != HTTPStatus.OK:
                        raise error_of(url, status, piece)
                    whole, end, begun = piece.rpartition(b"\n")
                    if end:
                        yield bytes(rest) + whole
                        rest.clear()
                    rest += begun
        except WireError as error:
            raise UnavailableError(
                f"{origin(url)} {'did not send all' if error.was_sent else 'cannot be reached'}: {error}"
            ) from error

    async def export(self, node: int, prefix: Key = b"") -> tuple[int, dict[bytes, bytes]]:
        """Return a revision, and the keys under `prefix` with their values as of it, however quickly they change."""
        found = await self.export_all(node, prefix)
        return found.revision, found.values

    async def export_all(self, node: int, prefix: Key = b"") -> Export:
        """Return the keys under `prefix` with their revisions and, for the whole store, the leases."""
        from .export_lines import add_lines  # `ctl` starts sooner without msgspec

        url = f"{self._urls[node]}/-/export" + (f"?{urlencode({'prefix': prefix})}" if prefix else "")
        found, count = None, 0
        try:
            async with aclosing(self._stream(url, {})) as stream:
                async for lines in stream:
                    rest = lines
                    if found is None:
                        first, _, rest = lines.partition(b"\n")
                        head = json.loads(first)
                        found = Export(int(head["revision"]), {}, {}, {}, {}, head.get("cluster_id", ""))
                        count = int(head["keys"]) + head.get("leases", 0)
                    add_lines(rest, found.values, found.revisions, found.ttls, found.lease_of)
        except MALFORMED as error:
            raise ProtocolError(f"expected the answer of a node at {url}: {error!r:.100}") from None
        if found is None:
            raise UnavailableError(f"{origin(url)} did not send its keys")
        if (sent := len(found.values) + len(found.ttls)) != count:
            raise UnavailableError(f"{origin(url)} has sent {sent} of its {count} keys")
        self.cluster_id = found.cluster_id
        return found

    # -- leases; all but `grant` raise LeaseNotFoundError

    async def grant(self, node: int, ttl: int, *, once: Once | None = None) -> int:
        """Begin a lease that lasts `ttl` seconds after each renewal, and return its id."""
        answer = await self._ask("POST", node, f"/-/leases?ttl={ttl}", None, _headers(once), expected=(201,))
        return int(self._note_origin(answer)["lease"])

    async def renew(self, node: int, lease: int) -> int:
        """Start the time of a lease anew, and return its time to live."""
        return int(self._note_origin(await self._ask("POST", node, f"/-/leases/{lease}"))["ttl"])

    def _note_origin(self, answer: Answer) -> dict[str, Any]:
        self.origin = answer.header(b"pyraft-origin") or self.origin  # A node of 0.19 tells none.
        return answer.json

    async def revoke(self, node: int, lease: int, *, once: Once | None = None) -> int:
        """End a lease, delete its keys, and return the store's revision."""
        return int((await self._ask("DELETE", node, f"/-/leases/{lease}", None, _headers(once))).json["revision"])

    async def lease(self, node: int, lease: int) -> dict[str, Any]:
        """Return the `ttl` of a lease, the seconds that it has `left`, and its `keys`, as decoded JSON."""
        return (await self._ask("GET", node, f"/-/leases/{lease}")).json

    async def leases(self, node: int, after: int = 0) -> dict[str, Any]:
        """Return the next `leases` above the id `after`, and the `after` of the next page or None, as decoded JSON."""
        return (await self._ask("GET", node, f"/-/leases?after={after}")).json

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
        """Return the node's complete status as decoded JSON."""
        return (await self._ask("GET", node, "/-/status")).json

    async def probe(self, node: int) -> list[str]:
        """Return the faults that `Group.probe` finds on `node`."""
        return list((await self._ask("GET", node, "/-/probe")).json["faults"])

    async def members(self, node: int) -> dict[str, Any]:
        """Return the members as `node` knows them, with the leader and the membership version."""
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
        """Add and remove several members at once through `node`, and wait for completion.

        With `version`, require that membership version (see `members`). `force` proceeds even if the remaining members
        currently have no quorum.
        """
        change = {
            "add": {str(id): url for id, url in (add or {}).items()},
            "learners": {str(id): url for id, url in (learners or {}).items()},
            "remove": sorted(remove),
            "version": version,
        }
        query = "?force=true" if force else ""
        await self._ask("PATCH", node, f"/-/members{query}", json.dumps(change).encode())

    async def add_member(
        self, node: int, id: int, url: str, *, learner: bool = False, version: int | None = None
    ) -> None:
        """Add or promote one member through `node`, like `change_members`. This refuses to demote a voter."""
        query = "" if version is None else f"?version={version}"
        await self._ask(
            "POST", node, f"/-/members{query}", json.dumps({"id": id, "url": url, "learner": learner}).encode()
        )

    async def transfer(self, node: int, to: int = 0) -> int:
        """Transfer leadership to voter `to`, or by default to the most up-to-date one. Return the new leader's ID."""
        return int((await self._ask("POST", node, f"/-/transfer?to={to}")).json["leader"])

    async def snapshot(self, node: int, *, member: int = 0) -> int:
        """Have `node` make a snapshot now; return its index.

        With `member`, raise UnavailableError if a node with another id gets the request, as behind a load balancer.
        """
        headers = {"Pyraft-Node": str(member)} if member else None
        return int((await self._ask("POST", node, "/-/snapshot", headers=headers)).json["index"])

    async def raise_format(self, node: int, to: int) -> None:
        """Upgrade the store to format `to` permanently. All members must support it (`newest_format` in `describe`)."""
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
    ) -> Answer:
        """Send a request and return the response. Raise the matching error if its status is not in `expected`."""
        url = self._urls[node] + path
        answer = await self._send(method, url, body, headers)
        if answer.status == HTTPStatus.TEMPORARY_REDIRECT:
            answer = await self._send(method, answer.header(b"location"), body, headers)
        if answer.status not in expected:
            raise error_of(f"{method} {url}", answer.status, answer.body)
        return answer

    async def _send(self, method: str, url: str, body: bytes | None, headers: Mapping[str, str] | None) -> Answer:
        self._check_place(url)
        try:
            return Answer(*await self._wire.send(method, url, body or b"", headers or {}))
        except WireError as error:
            if error.was_sent:
                raise UnknownOutcomeError(f"{origin(url)} did not answer: {error}") from error
            raise UnavailableError(f"{origin(url)} cannot be reached: {error}") from error

    def _check_place(self, url: str) -> None:
        """Raise UnavailableError if a token reserved for https would be sent to `url` unencrypted."""
        if self._is_secret and not _is_encrypted(url):
            raise UnavailableError(f"{origin(url)} is not asked: the token would be sent without encryption")


def _is_encrypted(url: str) -> bool:
    return url.lower().startswith("https://")


def _path(key: Key) -> str:
    return "/" + quote(key, safe="")


def _headers(once: Once | None) -> dict[str, str]:
    return {"Idempotency-Key": f"{once.session}-{once.number}"} if once is not None else {}
