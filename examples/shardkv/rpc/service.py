"""Service: serves `eraftkv.proto` on a node. It is a client of the store, so every node serves every key.

A call ends shortly before its deadline, so that its status can say whether a write may have been applied. Only
NOTHING_DONE in the trailing metadata proves that none was, since gRPC and proxies generate status codes too.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import grpc

from pyraft.host import ClientLimits, NotServedError
from pyraft.net.pem_files import Reloading, load_authority, load_certificate, read_pem

from .. import guards
from ..client import KeyValueError, ShardClient
from ..levels import CHANGES_NODES
from ..meta.changes import RefusedError, members_after
from ..meta.cluster_map import ClusterMap, ShardGroup
from ..node import MAX_CONNECTIONS
from ..routes import Routes
from ..shard.commands import Kind, Operation
from ..slots import META
from . import eraftkv_pb2 as pb
from .forks import keep_from_children
from .guards import renewing_credentials, server_options, why_unusable

logger = logging.getLogger(__name__)

NAME: Final = "eraftkv.EraftKv"
NOTHING_DONE: Final = ("shardkv-outcome", "nothing-done")

_MAX_SECONDS: Final = 30.0
_BEFORE_DEADLINE: Final = 0.8
"""Fraction of a call's remaining time that is used as the request timeout."""
_AT_LAST: Final = 0.9
"""Fraction of the remaining time used as a hard timeout, since a call may wait for another call's session."""
_IDLE_SECONDS: Final = 300.0
"""Idle timeout for connections. gRPC clients reconnect automatically."""
_PAGE: Final = 500
_MAX_BYTES: Final = 2 << 20
"""A call fails if it goes on after this many answer bytes: clients accept 4 MiB, and one answer may add 1 MiB."""
_KINDS: Final = {
    pb.PUT: Kind.PUT,
    pb.DEL: Kind.DELETE,
    pb.ADD: Kind.ADD,
    pb.APPEND: Kind.APPEND,
    pb.OPEN_SESSION: Kind.OPEN,
}


class Service:
    """Implements the RPC methods of `eraftkv.proto`. `context` is the grpc.aio servicer context."""

    def __init__(self, routes: Routes) -> None:
        self._routes = routes
        self._client = ShardClient(routes)

    async def process_rw_operation(self, request: pb.ClientOperationReq, context: Any) -> pb.ClientOperationResp:
        """Carry out operations one after the other."""
        answers: list[pb.KvOpPair] = []
        size = 0
        try:
            for pair in request.kvs:
                if size >= _MAX_BYTES:
                    raise KeyValueError(
                        f"the answers have {size} bytes already, and none is returned: ask in smaller calls"
                    )
                seconds = _seconds(context)
                async with asyncio.timeout(seconds / _BEFORE_DEADLINE * _AT_LAST):
                    answers.append(await _carry_out(self._client.within(seconds), pair))
                size += answers[-1].ByteSize()
        except TimeoutError:
            await _abort(context, NotServedError(_place(request, answers) + "no answer in time", may_still_happen=True))
        except NotServedError as error:
            is_doubtful = error.may_still_happen or _has_written(request, answers)
            text = _place(request, answers) + error.reason
            await _abort(context, NotServedError(text, may_still_happen=is_doubtful))
        except (KeyValueError, ValueError) as error:
            is_known = isinstance(error, KeyValueError) and not _has_written(request, answers)
            text = _place(request, answers) + str(error)
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, text, (NOTHING_DONE,) if is_known else ())
        return pb.ClientOperationResp(kvs=answers)

    async def scan(self, request: pb.ScanReq, context: Any) -> AsyncIterator[pb.ScanPage]:
        """Stream pages of pairs until the scan ends or the caller cancels."""
        slot, key = request.cursor.slot, request.cursor.key
        try:
            if not self._routes.map.version:
                await self._routes.refresh()
            slots = len(self._routes.map.owners)
            while slot < slots:
                found = await self._client.within(_seconds(context)).scan(request.prefix, slot, key, _PAGE)
                slot, key = found.slot, found.key
                pairs = [pb.KvOpPair(key=one, value=value, success=True) for one, value in found.pairs]
                yield pb.ScanPage(kvs=pairs, cursor=pb.Cursor(slot=slot, key=key))
        except NotServedError as error:
            await _abort(context, error)

    async def process_cluster_shardgroup_change(
        self, request: pb.ClusterShardGroupChangeReq, context: Any
    ) -> pb.ClusterShardGroupChangeResp:
        """Change the map, or just return it for a QUERY."""
        commands = {
            pb.ADD_SHARDGROUP: f"join {','.join(map(str, request.servers))}",
            pb.REMOVE_SHARDGROUP: f"leave {request.shardgroup_id}",
            pb.MOVE_SLOT: f"move {request.slot} {request.shardgroup_id}",
            pb.QUERY: "",
        }

        async def prepare() -> tuple[str, int]:
            if request.change_type not in commands:
                raise RefusedError(f"expected a change_type that this node knows, got {request.change_type}")
            if request.change_type == pb.ADD_SHARDGROUP:
                await self._routes.refresh()
                await guards.check_join(self._routes, [request.servers])
            return commands[request.change_type], request.config_version

        return _describe(await self._change(prepare, context))

    async def process_shardgroup_members_change(
        self, request: pb.ShardGroupMembersChangeReq, context: Any
    ) -> pb.ShardGroupMembersChangeResp:
        """Add a server to a group, remove one, or replace one in all groups."""
        found = _describe(await self._change(lambda: self._members_command(request), context))
        return pb.ShardGroupMembersChangeResp(
            config_version=found.config_version,
            shard_groups=found.shard_groups,
            meta_group=found.meta_group if found.HasField("meta_group") else None,
        )

    async def _members_command(self, request: pb.ShardGroupMembersChangeReq) -> tuple[str, int]:
        """Return the meta command for a membership change, and the map version it expects. Raises RefusedError."""
        routes, number, server = self._routes, request.shardgroup_id, request.server
        await routes.refresh()
        if request.change_type == pb.REPLACE_SERVER:
            await guards.check_replace(routes, server, request.new_server)
            return f"replace {server} {request.new_server}", request.config_version
        if request.change_type not in (pb.ADD_SERVER, pb.REMOVE_SERVER):
            raise RefusedError(f"expected a change_type that this node knows, got {request.change_type}")
        is_added = request.change_type == pb.ADD_SERVER
        await guards.check_members(routes, number, [server] if is_added else [])
        if routes.map.level >= CHANGES_NODES:
            return f"{'add' if is_added else 'remove'} {number} {server}", request.config_version
        found = await routes.refresh()  # the full member list is valid only for this map version
        nodes = members_after(found, number, server, is_added)
        return f"members {number} {','.join(map(str, nodes))}", request.config_version or found.version

    async def _change(self, prepare: Callable[[], Awaitable[tuple[str, int]]], context: Any) -> ClusterMap:
        """Send the (command, version) from `prepare`, unless the command is empty; return the resulting map."""
        is_sent = is_changed = False
        try:
            async with asyncio.timeout(_seconds(context)):
                command, version = await prepare()
                if command:
                    is_sent = True
                    await self._routes.change(command, version)
                    is_changed = True
                return await self._routes.refresh()
        except TimeoutError:
            text = "done, but the map was not read in time" if is_changed else "no answer in time"
            await _abort(context, NotServedError(text, may_still_happen=is_sent))
        except RefusedError as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error), (NOTHING_DONE,))
        except NotServedError as error:
            if is_changed:
                error = NotServedError(f"done, but the map cannot be read: {error.reason}", may_still_happen=True)
            await _abort(context, error)
        raise AssertionError("abort has raised")


def _has_written(request: pb.ClientOperationReq, answers: list[pb.KvOpPair]) -> bool:
    """Return whether a write is among the operations that were done."""
    return any(pair.op_type != pb.GET for pair in request.kvs[: len(answers)])


def _place(request: pb.ClientOperationReq, answers: list[pb.KvOpPair]) -> str:
    """Return an error prefix that says which operation of a batch failed; empty for a single operation."""
    if len(request.kvs) < 2:
        return ""
    return f"operation {len(answers) + 1} of {len(request.kvs)}, those before it were done: "


async def _carry_out(client: ShardClient, pair: pb.KvOpPair) -> pb.KvOpPair:
    """Carry out one operation. Raises NotServedError, KeyValueError."""
    key, value, token = pair.key, pair.value, pair.client_token
    if pair.op_type == pb.GET:
        found = await client.get(key)
        return pb.KvOpPair(key=key, value=found or b"", success=found is not None)
    kind = _KINDS.get(pair.op_type)
    if kind is None or not key:
        raise KeyValueError(f"expected an operation on a key, got {pair!s:.100}")
    if kind is not Kind.OPEN and token.session and not token.number:
        raise KeyValueError("expected a client_token with a number from 1 on, which is another for each write")
    if kind is not Kind.OPEN and token.number and not token.session:  # a retry would be applied twice
        raise KeyValueError("expected a client_token with a session, which OPEN_SESSION returns")
    if kind is Kind.OPEN or token.session:
        answer = await client.send(Operation(kind, key, value, token.session, token.number, token.low))
    else:
        answer = await client.write(kind, key, value)
    return pb.KvOpPair(op_type=pair.op_type, key=key, value=answer, success=kind is not Kind.DELETE or answer == b"1")


def _describe(found: ClusterMap) -> pb.ClusterShardGroupChangeResp:
    slots: dict[int, list[int]] = defaultdict(list)
    for slot, owner in enumerate(found.owners):
        slots[owner].append(slot)

    def group_of(number: int, group: ShardGroup) -> pb.ShardGroup:
        owned = slots[number] if number != META else []
        return pb.ShardGroup(id=number, servers=group.nodes, slots=owned, is_changing=bool(group.change))

    return pb.ClusterShardGroupChangeResp(
        config_version=found.version,
        shard_groups=[group_of(number, group) for number, group in found.groups.items()],
        moving=len(found.moves),
        meta_group=group_of(META, found.meta) if found.meta is not None else None,
    )


def _seconds(context: Any) -> float:
    """Return how long a call may take."""
    remaining = context.time_remaining()
    return _MAX_SECONDS if remaining is None else min(_MAX_SECONDS, _BEFORE_DEADLINE * remaining)


async def _abort(context: Any, error: NotServedError) -> None:
    """Abort the call with UNKNOWN if the request may have been applied, otherwise with UNAVAILABLE."""
    if error.may_still_happen:
        await context.abort(grpc.StatusCode.UNKNOWN, str(error))
    await context.abort(grpc.StatusCode.UNAVAILABLE, str(error), (NOTHING_DONE,))


def read_credentials(certificate: Path | None, key: Path | None, authority: Path | None = None) -> Any:
    """Return TLS credentials for `serve`, or None if no files are given.

    With `authority`, clients must present a certificate signed by that CA. Renewed files take effect immediately.
    Raises OSError, or ValueError if the certificate or key is not given.
    """
    if certificate is None or key is None:
        if certificate or key or authority:
            raise ValueError("gRPC over TLS needs a certificate and its key; one of them was not given")
        return None
    files = Reloading(lambda: _configuration(certificate, key, authority), *filter(None, (certificate, key, authority)))
    return renewing_credentials(files, demands_certificate=authority is not None)


def _configuration(certificate: Path, key: Path, authority: Path | None) -> Any:
    # only validates the files: gRPC would report a misleading bind error
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_certificate(context, certificate, key)
    if authority is not None:
        load_authority(context, authority)
    pair = (read_pem(key, "PRIVATE KEY"), read_pem(certificate, "CERTIFICATE"))
    if problem := why_unusable(pair[1]):  # only warn: clients with another TLS library, such as Go's, can connect
        logger.warning("most clients will not connect: %s: %s", certificate, problem)
    return grpc.ssl_server_certificate_configuration([pair], read_pem(authority, "CERTIFICATE") if authority else None)


async def serve(
    routes: Routes, listen: str, credentials: Any = None, limits: ClientLimits | None = None
) -> tuple[Any, int]:
    """Start a server at `listen` (host:port); return it and its port. The caller must stop it.

    `credentials` is as from `grpc.ssl_server_credentials`, or None for no TLS. Raises RuntimeError if the port is
    taken.
    """
    service = Service(routes)
    one = grpc.unary_unary_rpc_method_handler
    methods = {
        "ProcessRwOperation": one(
            service.process_rw_operation, pb.ClientOperationReq.FromString, pb.ClientOperationResp.SerializeToString
        ),
        "ProcessClusterShardgroupChange": one(
            service.process_cluster_shardgroup_change,
            pb.ClusterShardGroupChangeReq.FromString,
            pb.ClusterShardGroupChangeResp.SerializeToString,
        ),
        "ProcessShardgroupMembersChange": one(
            service.process_shardgroup_members_change,
            pb.ShardGroupMembersChangeReq.FromString,
            pb.ShardGroupMembersChangeResp.SerializeToString,
        ),
        "Scan": grpc.unary_stream_rpc_method_handler(
            service.scan, pb.ScanReq.FromString, pb.ScanPage.SerializeToString
        ),
    }
    limits = limits or ClientLimits(connections=MAX_CONNECTIONS)
    options = server_options(
        limits.network,
        connections=limits.connections,
        calls=limits.requests,
        message_bytes=limits.bytes,
        idle_seconds=_IDLE_SECONDS,
    )
    server = grpc.aio.server(options=options)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(NAME, methods),))
    port = server.add_secure_port(listen, credentials) if credentials else server.add_insecure_port(listen)
    keep_from_children(server, port)
    await server.start()
    return server, port
