"""The admin port's handler for `/-/keys`, `/-/locks` and `/-/jobs`."""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from typing import Annotated, Any, Final

import msgspec
from aiohttp import web

from pyraft.admin.answers import ProblemError, answer_json
from pyraft.admin.data import Listing, ServiceData
from pyraft.admin.paging import DEFAULT_ROWS, MAX_ROWS, Wanted
from pyraft.admin.tokens import Caller, Role
from pyraft.host import Group, Host, HostError

DATA_PATHS: Final = ("/-/keys", "/-/locks", "/-/jobs")


class _Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    prefix: str = ""
    after: str = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=MAX_ROWS)] = DEFAULT_ROWS
    values: bool = False
    stale: bool = False
    seconds: Annotated[float, msgspec.Meta(gt=0, le=366 * 86400)] = 2.0
    group: str | None = None
    """Accepted because the dashboard sends it with every request, but ignored: a service has only one group."""


class DataOperations:
    """Serves listings of keys, locks and jobs. `data` is None if the host does not run a service."""

    def __init__(self, host: Host, data: ServiceData | None) -> None:
        self._host = host
        self._data = data

    async def serve(self, request: web.Request, caller: Caller) -> web.Response:
        """Return one page to a caller who has read access. Raises ProblemError or msgspec.ValidationError."""
        data, node, is_administrator = self._data, self._host.node, caller.role >= Role.ADMIN
        if data is None:
            reason = f"node {node} runs no pyraft.service, so it has no keys, locks or jobs to show"
            raise ProblemError(HTTPStatus.NOT_FOUND, "no_service", reason)
        query = msgspec.convert(dict(request.query), _Query, strict=False)
        if query.values and not is_administrator:
            reason = f"{caller.name} has the role {caller.role.name.lower()}; values need admin"
            raise ProblemError(HTTPStatus.FORBIDDEN, "forbidden", reason)
        try:
            wanted = Wanted.after(query.after, query.prefix, query.limit)
        except ValueError:
            reason = "expected `prefix` as text, and `after` as the `next` of an earlier answer"
            raise ProblemError(HTTPStatus.BAD_REQUEST, "bad_request", reason) from None
        why_stale = "" if query.stale else await _confirm(data.group, query.seconds)
        page: tuple[list[Any], str | None]
        if request.path == "/-/keys":
            page = data.keys(wanted, has_values=query.values)
        elif request.path == "/-/locks":
            page = data.locks(wanted)
        else:
            page = data.jobs(wanted, has_errors=is_administrator)
        levels, is_linearizable = data.group.level_status(), not (query.stale or why_stale)
        applied, level = data.group.status().applied, levels.current if levels else 1
        listing = Listing[Any](page[0], page[1], node, applied, level, is_linearizable, why_stale)
        return answer_json(msgspec.to_builtins(listing))  # in ASCII, so it is safe for a terminal


async def _confirm(group: Group, seconds: float) -> str:
    """Wait until the local state has all acknowledged writes. Return "" on success, or else the reason for failure."""
    try:
        async with asyncio.timeout(seconds):
            await group.read()
    except TimeoutError:
        return group.why_unfit() or f"no quorum has answered within {seconds:g} s"
    except HostError as error:
        return str(error)
    return ""
