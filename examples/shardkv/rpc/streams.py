"""GrpcStreams: votes, appends and snapshots over gRPC. `Host.open(options, streams=GrpcStreams(options.tls))`.

Each stream is one call of `pyraft.Streams/Carry`, whose messages are plain bytes in both directions. It has a channel
of its own, so that heartbeats never wait behind a snapshot. Nothing here is particular to shardkv.
"""

from __future__ import annotations

import asyncio
import errno
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import grpc

from pyraft.host import Limits, StreamServer, TlsFiles, run_stream
from pyraft.net.pem_files import Reloading

from .forks import keep_from_children
from .guards import node_credentials, server_options, usable_pem

_SERVICE: Final = "pyraft.Streams"
_MESSAGE_BYTES: Final = 2**19
"""Maximum gRPC message size: twice what `run_stream` writes at a time."""
_OPTIONS: Final = (
    ("grpc.use_local_subchannel_pool", 1),  # otherwise channels would share a connection
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.http2.bdp_probe", 0),  # a fixed window bounds the data buffered for a stalled reader
    ("grpc.http2.lookahead_bytes", 2**20),
)


class GrpcStreams:
    """Implements `pyraft.host.Streams` over gRPC. `tls` enables mutual TLS; renewed files take effect immediately."""

    def __init__(self, tls: TlsFiles | None = None, limits: Limits | None = None) -> None:
        """Create the transport from the host's `tls` and `limits` options.

        Raises OSError if the TLS files are missing, mismatched, or have a key that gRPC cannot use.
        """
        self.is_authenticated = tls is not None
        self._limits = limits or Limits()
        self._tls = tls
        self._files = Reloading(lambda: _read(tls), *tls.paths) if tls else None
        self._tasks: set[asyncio.Task[None]] = set()

    async def connect(self, address: str, protocol_factory: Callable[[], asyncio.Protocol]) -> None:
        """Open a stream to `address` on a new gRPC channel. Raises OSError on failure."""
        name = await self._probe(address)
        if self._files is None:
            channel = grpc.aio.insecure_channel(address, _OPTIONS)
        else:
            now = self._files.current()
            options = (*_OPTIONS, ("grpc.ssl_target_name_override", name))
            channel = grpc.aio.secure_channel(
                address, grpc.ssl_channel_credentials(now.authority, now.key, now.certificate), options
            )
        try:
            call = channel.stream_stream(f"/{_SERVICE}/Carry")()
            if await _as_socket(call.read()) != b"!":
                raise ConnectionResetError("the call has ended before it began")
        except ConnectionResetError as error:
            await channel.close()
            needed = "gRPC streams" if self._tls is None else "gRPC streams, and trust the certificate of this node"
            raise ConnectionError(f"it refused the gRPC call; all nodes must use {needed} ({error})") from None
        except BaseException:
            await channel.close()
            raise
        names = None if self._tls is None else [name]
        task = asyncio.ensure_future(self._carry(channel, call, protocol_factory(), address, names))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        await asyncio.sleep(0)  # let the task call `connection_made`

    async def _probe(self, address: str) -> str:
        """Make a test connection, and return the name in the server's certificate ("" without TLS).

        A gRPC client exposes neither that name nor a refused connection. gRPC then verifies the name on its own
        connection.
        """
        host, _, port = address.rpartition(":")
        context = self._files.current().context if self._files else None
        loop = asyncio.get_running_loop()
        try:
            transport, _ = await loop.create_connection(asyncio.Protocol, host.strip("[]"), int(port), ssl=context)
        except RuntimeError as error:  # The system has refused a thread for the look-up.
            raise OSError(f"cannot look up {host}: {error}") from error
        certificate = transport.get_extra_info("peercert") or {}
        transport.abort()
        names: list[str] = [name for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS"]
        if self._tls is None:
            return ""
        if not names:
            raise ConnectionResetError("its certificate has no DNS name, and gRPC needs one")
        before, _, after = self._tls.node_name.partition("{id}")
        return next((name for name in names if name.removeprefix(before).removesuffix(after).isdigit()), names[0])

    @staticmethod
    async def _carry(channel: Any, call: Any, protocol: asyncio.Protocol, place: str, names: list[str] | None) -> None:
        try:
            await run_stream(
                protocol,
                lambda: _as_socket(call.read()),
                lambda data: _as_socket(call.write(data)),
                write_eof=lambda: _as_socket(call.done_writing()),
                peername=place,
                peer_names=names,
            )
        finally:
            await channel.close()

    async def listen(self, address: str, protocol_factory: Callable[[], asyncio.Protocol]) -> StreamServer:
        """Start a gRPC server that accepts streams at `address`. Raises OSError if it cannot listen there."""

        async def carry(_: object, call: Any) -> None:
            proved = [name.decode() for name in call.auth_context().get("x509_subject_alternative_name", ())]
            with suppress(OSError):
                await _as_socket(call.write(b"!"))  # tells the caller that a node has taken the call
                await run_stream(
                    protocol_factory(),
                    lambda: _as_socket(call.read()),
                    lambda data: _as_socket(call.write(data)),
                    peername=call.peer().rpartition(":")[0],
                    peer_names=None if self._tls is None else proved,
                )

        methods = {"Carry": grpc.stream_stream_rpc_method_handler(carry)}
        limits = self._limits
        guards = server_options(
            limits,
            connections=limits.connections + limits.handshakes,
            calls=1,
            message_bytes=_MESSAGE_BYTES,
            idle_seconds=limits.handshake_seconds,
        )
        if self._tls is not None:
            self._tls.context(is_server=True)  # raises for a `Credential` or `Secret`, which only clients can use
        handlers = [grpc.method_handlers_generic_handler(_SERVICE, methods)]
        server = grpc.aio.server(handlers=handlers, options=(*_OPTIONS, *guards))
        try:
            if self._tls is None:
                port = server.add_insecure_port(address)
            else:
                port = server.add_secure_port(address, node_credentials(self._tls))
        except RuntimeError:
            text = f"cannot listen at {address}: it is in use, or not an address of this machine"
            raise OSError(errno.EADDRINUSE, text) from None
        keep_from_children(server, port)
        await server.start()
        return _Server(f"{address.rpartition(':')[0]}:{port}", server)


@dataclass(frozen=True)
class _Server:
    address: str
    server: Any

    async def close(self) -> None:
        await self.server.stop(None)


async def _as_socket(operation: Awaitable[object]) -> bytes:
    """Await a gRPC operation with socket semantics: return the bytes read or b"", and raise OSError on failure."""
    try:
        result = await operation
    except grpc.aio.AioRpcError as error:
        raise ConnectionResetError(f"gRPC: {error.details()}") from None
    except (grpc.aio.BaseError, asyncio.InvalidStateError) as error:
        raise ConnectionResetError(f"gRPC: {error}") from None
    return result if isinstance(result, bytes) else b""


@dataclass(frozen=True)
class _Files:
    """The contents of a `TlsFiles` as gRPC needs them, and the SSL context that validated them."""

    authority: bytes
    key: bytes
    certificate: bytes
    context: ssl.SSLContext


def _read(tls: TlsFiles) -> _Files:
    certificate, key, authority = usable_pem(tls)
    context = tls.context(is_server=False)
    context.set_alpn_protocols(["h2"])
    return _Files(authority, key, certificate, context)
