"""AdminServer: the admin port of a host. Nothing that happens here stops the host."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from http import HTTPStatus
from types import TracebackType
from typing import Any, Final

import msgspec
from aiohttp import web
from prometheus_client.registry import Collector

from pyraft.admin.access import AccessRefusedError
from pyraft.admin.addresses import is_loopback, join_address, split
from pyraft.admin.answers import ProblemError, answer_json
from pyraft.admin.dashboard import Dashboard
from pyraft.admin.data import ServiceData
from pyraft.admin.data_operations import DATA_PATHS, DataOperations
from pyraft.admin.directory import announce
from pyraft.admin.guard import PortGuard
from pyraft.admin.health import Health
from pyraft.admin.http_port import HttpPort
from pyraft.admin.metrics import Metrics
from pyraft.admin.operations import Operations, Query
from pyraft.admin.overview import AdminOverview
from pyraft.admin.tokens import Caller, Role
from pyraft.host import ChangeRefusedError, Host, NotServedError, RemovedError, TlsFiles, normalize_address
from pyraft.host.support import outlive
from pyraft.user_input import StrPath, escape_record

logger = logging.getLogger("pyraft.admin")
logger.addFilter(escape_record)

_BODY_BYTES: Final = 1 << 16

_Handler = Callable[[web.Request, Query], Awaitable[web.StreamResponse]]


async def serve_admin(
    host: Host,
    address: str,
    *,
    token: str | None = None,
    token_file: StrPath | None = None,
    tokens: StrPath | None = None,
    tls: TlsFiles | None = None,
    administrators: Collection[str] = ("admin",),
    collectors: Iterable[Collector] = (),
    refuse_changes: str = "",
    problem: Callable[[], str] = str,
    data: ServiceData | None = None,
    listed: Collection[str] = (),
) -> AdminServer:
    """Open a port for operators of `host` at `address` (host:port; port 0: any free port): the commands of `pyraft`,
    metrics, health and the dashboard, for all groups, also those that are opened later. Close it before the host.

    Beyond loopback it needs credentials; once there are any, they are demanded on loopback too. `token`: an
    administrator's. `token_file`: a file with only that token. `tokens`: a file with a line `NAME ROLE TOKEN` for each;
    the role `read` may look, `admin` may change and take backups. `tls`: serve https, and take certificates of its
    authority that have one of the DNS names in `administrators`, and no node's name. Files that change are read again;
    a token that is no longer in its file does not count, also if the file is gone. `collectors`: more metrics.
    `refuse_changes`: for an application that manages the members itself, the text with which changes are refused.
    `problem`: returns what keeps the application from serving, or ""; the node is then not ready, and `status` says so.
    `data`: by this a node of `pyraft.service` shows its keys, locks and jobs. `listed`: the addresses that should
    have one voter each, as in PYRAFT_FOUNDERS; `status` says where the members differ from them.

    Raises ValueError for an address or credentials that cannot be used; OSError if the port cannot be bound, or a file
    cannot be read.
    """
    if not isinstance(host, Host):
        raise TypeError(f"expected a Host, got {type(host).__name__}; with a BlockingHost: call(serve_admin(its.host))")
    scheme, name, port = split(address)
    if scheme and (scheme == "https") != (tls is not None):
        raise ValueError(f"the address begins with {scheme}://, but tls is {'given' if tls else 'not given'}")
    guard = PortGuard(token, tokens, tls, administrators, token_file)
    addresses = [normalize_address(one) for one in ([listed] if isinstance(listed, str) else listed)]
    operations = Operations(host, refuse_changes, problem, addresses)
    try:
        family, place = await _resolve(name, port, guard)
        server = AdminServer(host, address, guard, tls, collectors, operations, data)
        await server._start(name, family, place)
    except OSError as error:
        raise OSError(
            error.errno, f"cannot open the admin port at {join_address(name, port)}: {error.strerror}"
        ) from error
    return server


async def _resolve(name: str, port: int, guard: PortGuard) -> tuple[socket.AddressFamily, tuple[Any, ...]]:
    places = await asyncio.get_running_loop().getaddrinfo(name, port, type=socket.SOCK_STREAM)
    family, _, _, _, place = min(places, key=lambda place: place[0] != socket.AF_INET)
    is_local = is_loopback(str(place[0]))
    if not is_local and not guard.has_credentials:
        raise ValueError(
            f"whoever reaches {join_address(name, port)} could remove members and read all data: give the admin "
            f"port a token or TLS, or open it at 127.0.0.1:{port}"
        )
    if not is_local and guard.context is None:
        logger.warning("the admin port %s has no TLS: tokens and backups travel unencrypted", join_address(name, port))
    return family, place


class AdminServer:
    """An open admin port; `serve_admin` returns it. `address`: host:port, with the port that was bound."""

    def __init__(
        self,
        host: Host,
        address: str,
        guard: PortGuard,
        tls: TlsFiles | None,
        collectors: Iterable[Collector],
        operations: Operations,
        data: ServiceData | None = None,
    ) -> None:
        """Use `serve_admin`."""
        self.address = address
        self._host = host
        self._guard = guard
        self._operations = operations
        self._data = DataOperations(host, data)
        self._overview = AdminOverview(host, tls, operations.problem, operations.listed)
        self._port = HttpPort(tls=guard.context)
        self._closing: asyncio.Task[None] | None = None
        health = Health(host, problem=operations.problem)
        metrics, page = Metrics(host, collectors=collectors), Dashboard(has_data=data is not None)
        self._open: dict[str, tuple[Role, Callable[[web.Request], Awaitable[web.Response]]]] = {
            "/": (Role.NOBODY, page.serve),
            "/-/dashboard": (Role.NOBODY, page.serve),
            "/-/health": (Role.NOBODY, health.alive),
            "/-/ready": (Role.NOBODY, health.ready),
            "/-/metrics": (Role.READ, metrics.serve),
            "/metrics": (Role.READ, metrics.serve),
        }
        """Paths for browsers and monitors, which may send any parameters."""
        self._handlers: dict[tuple[str, str], _Handler] = {
            ("GET", "/-/status"): partial(operations.status, url=self.url),
            ("GET", "/-/overview"): self._show_overview,
            ("GET", "/-/members"): operations.members,
            ("PATCH", "/-/members"): operations.change,
            ("POST", "/-/transfer"): operations.transfer,
            ("POST", "/-/drain"): operations.drain,
            ("DELETE", "/-/drain"): operations.end_drain,
            ("POST", "/-/snapshot"): operations.snapshot,
            ("POST", "/-/backup"): operations.backup,
            ("POST", "/-/upgrade"): operations.upgrade,
        }
        """GET needs the role `read`, all else `admin`."""

    async def _start(self, name: str, family: socket.AddressFamily, place: tuple[Any, ...]) -> None:
        application = web.Application(client_max_size=_BODY_BYTES)
        application.router.add_route("*", "/{path:(?s:.*)}", self._handle)
        self._runner = await self._port.setup(application)
        try:
            self.address = join_address(name, self._port.listen(family, place)[1])
        except BaseException:
            await self._runner.cleanup()
            raise
        self._announcing = asyncio.create_task(announce(self._host, self.url), name="announcing the admin port")
        logger.info("node %d has its admin port at %s", self._host.node, self.url)

    @property
    def url(self) -> str:
        """The address, after `http://` or `https://`."""
        return f"{'https' if self._guard.context else 'http'}://{self.address}"

    async def close(self) -> None:
        """Close the port. Requests under way have a moment to finish; a change that is in the log goes on."""
        if self._closing is None:
            self._closing = asyncio.create_task(self._close())
        await outlive(self._closing)

    async def _close(self) -> None:
        self._announcing.cancel()
        await self._port.close()
        await asyncio.wait([self._announcing])
        await self._overview.close()
        await self._runner.cleanup()

    async def __aenter__(self) -> AdminServer:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        try:
            return await self._dispatch(request)
        except Exception as error:
            return _answer_error(request, error)

    def _check(self, request: web.Request, needed: Role) -> Caller:
        caller = self._guard.check(request, needed, self.url)
        if caller.role is not Role.NOBODY:
            self._port.admit(request.protocol)
        return caller

    async def _dispatch(self, request: web.Request) -> web.StreamResponse:
        method, path = "GET" if request.method == "HEAD" else request.method, request.path
        if method == "GET" and path in self._open:
            role, serve = self._open[path]
            self._check(request, role)
            return await serve(request)
        caller = self._check(request, Role.READ if method == "GET" else Role.ADMIN)
        handler = self._handlers.get((method, path))
        if handler is None and not (method == "GET" and path in DATA_PATHS):
            there_is = ", ".join(
                [*(f"GET {path}" for path in (*self._open, *DATA_PATHS)), *map(" ".join, self._handlers)]
            )
            raise ProblemError(HTTPStatus.NOT_FOUND, "not_found", f"expected one of {there_is}")
        if len(request.query) != len(set(request.query)):
            raise ProblemError(HTTPStatus.BAD_REQUEST, "bad_request", "a parameter is given twice")
        if handler is None:
            return await self._data.serve(request, caller)
        query = msgspec.convert(dict(request.query), Query, strict=False)
        if method != "GET":
            body = (await request.read())[:500].decode(errors="replace")
            logger.info("%s at %s asks: %s %s %s", caller.name, request.remote, method, request.path_qs, body)
        return await handler(request, query)

    async def _show_overview(self, request: web.Request, query: Query) -> web.Response:
        first = min(self._host.groups, default=None)
        group = self._operations.group(Query(first) if query.group is None else query)
        return await self._overview.serve(request, group, of_all=query.all)


def _answer_error(request: web.Request, error: Exception) -> web.Response:
    """Return the answer that says `error`. A variable for it in the frame that caught it would make a cycle."""
    problem = _problem_of(error)
    if request.writer.output_size:  # a part of the answer has left: it must not pass for all of it
        logger.warning("the answer to %s %s was cut off: %s", request.method, request.path_qs, error)
        request.protocol.force_close()
    response = answer_json({"error": str(problem), "code": problem.code}, problem.status)
    if problem.status == HTTPStatus.UNAUTHORIZED:
        response.headers["WWW-Authenticate"] = "Bearer"
    return response


def _problem_of(error: Exception) -> ProblemError:
    match error:
        case ProblemError():
            return error
        case AccessRefusedError():
            return ProblemError(error.status, error.status.name.lower(), str(error))
        case msgspec.DecodeError() | UnicodeError() | web.RequestPayloadError():
            return ProblemError(HTTPStatus.BAD_REQUEST, "bad_request", f"the request cannot be read: {error}")
        case web.HTTPRequestEntityTooLarge():
            return ProblemError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "too_large", "the body is too large")
        case ChangeRefusedError():
            return ProblemError(HTTPStatus.CONFLICT, "change_refused", str(error))
        case RemovedError():
            return ProblemError(HTTPStatus.GONE, "removed", str(error))
        case NotServedError():
            code = "unknown_outcome" if error.may_still_happen else "not_served"
            return ProblemError(HTTPStatus.SERVICE_UNAVAILABLE, code, error.reason)
    if not isinstance(error, ConnectionError):  # the caller has gone
        logger.error("a request at the admin port has failed", exc_info=error)
    return ProblemError(HTTPStatus.INTERNAL_SERVER_ERROR, "failed", f"{type(error).__name__}: {error}")
