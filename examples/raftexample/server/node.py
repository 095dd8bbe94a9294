"""One process of the store, from its command line to its exit code."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import socket
import sys
import time
import traceback
from functools import partial
from typing import TYPE_CHECKING, Any

from aiohttp import web

from pyraft import Config, NodeFailedError, NodeProxy, RawNode
from pyraft.admin import Access, is_loopback, join_address
from pyraft.disk.directory import is_of_disk
from pyraft.host import (
    ChangeRefusedError,
    DataDirectoryError,
    Group,
    GroupError,
    GroupOptions,
    Host,
    HostOptions,
    LogError,
    NewerVersionError,
    NotServedError,
    new_event_loop,
    tune_garbage_collector,
)
from pyraft.host.support import raise_open_files_limit
from pyraft.net.problems import report_crash
from pyraft.net.quiet_log import QuietLog
from pyraft.user_input import printable
from pyraft.util import native
from pyraft.util.command import run_main

from ..api import MAX_LINE_BYTES, MAX_VALUE_BYTES, HttpApi, check_command
from ..convert.record import data_directory
from ..operation.endpoints import Operation
from ..operation.events import Events
from ..operation.traffic import Traffic
from ..security.credentials import Credentials, read_credentials
from ..settings import Settings, parse
from ..store import GROUP, Store
from . import logs
from .fast_path import Connection
from .listener import ClientListener, is_of_client, with_any_url
from .lost_revisions import note_origin, skip_lost_revisions

if TYPE_CHECKING:
    from pyraft.host import ClientServer
    from rafttest.record import RecordingNode

MAX_SESSIONS = 1024
"""Maximum number of client sessions. Each keeps up to 64 replies, which enlarge snapshots."""

OPEN_FILES = 4096
"""The limit on open files that a node asks for. Half of it is for clients, and half of these may watch."""

IDLE_SECONDS = 30.0
"""Time allowed for a client to send the headers of its next request."""

EXIT_REFUSED = 1
EXIT_BUG = 70
EXIT_DISK = 74
EXIT_TRY_AGAIN = 75

_ADDRESS_ERRORS = (errno.EADDRINUSE, errno.EADDRNOTAVAIL)
_REFUSALS = (DataDirectoryError, NewerVersionError)

_MAX_HEADERS = 64
"""Maximum headers per request. Each may take 8 KiB, even from an unauthenticated client."""
_DRAIN_SECONDS = 1.0
_TRANSFER_TICKS = 10

logger = logging.getLogger("raftexample")


class Node:
    """One store process: the host, the Raft group that replicates the store, and the client API."""

    def __init__(self, options: Settings) -> None:
        """Create a node that does nothing until `start` is called."""
        self.options = options
        self.store = Store()
        self.recording: RecordingNode | None = None
        self.host: Host
        self.group: Group
        self.api: HttpApi
        self.client_port = 0
        self._noting: asyncio.Task[None] | None = None
        self._log = QuietLog(logger, time.monotonic)
        self._stream: ClientServer | None = None
        self._clients: ClientListener
        self.operation: Operation
        self._runner: web.AppRunner

    async def start(self) -> None:
        """Open the data directory, then listen for peers and clients. On failure, close everything again.

        After a restore or a recovery this waits for a quorum, and meanwhile answers only checks of health and status.
        Raises DataDirectoryError, ValueError; OSError if a port is taken.
        """
        options = self.options
        credentials = read_credentials(options)
        host_options = HostOptions(
            cluster=options.cluster_name,
            node=options.id,
            data_dir=data_directory(options.data_dir),
            log=options.log,
            founders=options.cluster,
            join=options.join,
            listen=options.listen,
            advertise=options.advertise,
            client_address=options.client_url,
            tick_seconds=options.tick_ms / 1000,
            tls=credentials.peers,
            insecure=options.insecure,
        )
        self.host = await Host.open(host_options, make_node=self._make_node)
        async with contextlib.AsyncExitStack() as on_failure:
            on_failure.push_async_callback(self._abandon_host)
            await self._serve(credentials, on_failure)
            on_failure.pop_all()

    async def _abandon_host(self) -> None:
        with contextlib.suppress(LogError, TimeoutError):  # keep the original error, which explains the failed start
            await self.host.close()

    async def _serve(self, credentials: Credentials, on_failure: contextlib.AsyncExitStack) -> None:
        options = self.options
        asyncio.get_running_loop().set_exception_handler(self._end_on_error)
        self._clients = ClientListener(options.max_clients, IDLE_SECONDS, credentials.clients)
        snapshot_entries = options.snapshot_count or GroupOptions().snapshot_entries
        group_options = GroupOptions(
            snapshot_entries=snapshot_entries,
            catch_up_entries=snapshot_entries // 2,
            max_client_sessions=MAX_SESSIONS,
            promise_lease=options.lease != "off",
            lease_reads=options.lease == "read",
        )
        events = Events(self.host, GROUP, self.store)
        was_empty = not self.host.founding_of(GROUP)
        self.group = await self.host.open_group(GROUP, self.store, options=group_options, listener=events)
        directory = self.host.options.data_dir
        assert directory is not None
        traffic = Traffic()
        self.operation = Operation(credentials, self.host, self.group, self.store, traffic, lambda: self.api.why_shut)
        on_failure.push_async_callback(self.operation.close)
        self.api = HttpApi(
            self.host,
            self.group,
            self.store,
            go_compat=options.go_compat,
            max_watches=max(1, options.max_clients // 2),  # leave connections for other requests
            access=Access(credentials.tokens, options.client_url, is_public=not is_loopback(options.bind)),
            more=self.operation.handlers,
        )
        self.api.watches.note_answer = self._clients.note_answer
        self.api.note_caller = self._clients.admit
        traffic.paths = self.api.paths
        self.operation.sources.watches = lambda: len(self.api.watches)
        application = web.Application(
            client_max_size=MAX_VALUE_BYTES, middlewares=[traffic.middleware, self._clients.middleware]
        )
        application.router.add_route("*", "/{path:(?s:.*)}", self.api.handle)
        self._runner = web.AppRunner(application, shutdown_timeout=_DRAIN_SECONDS)
        await self._runner.setup()
        on_failure.push_async_callback(self._runner.cleanup)
        server = self._runner.server
        assert server is not None
        server.request_factory = with_any_url(server.request_factory)
        self.operation.sources.clients = lambda: len(server.connections)
        connect = partial(
            Connection,
            server,
            self.api,
            self._clients,
            traffic,
            access_log=None,
            auto_decompress=False,  # a few bytes could expand to gigabytes, even in a refused request
            max_line_size=MAX_LINE_BYTES,
            max_headers=_MAX_HEADERS,
        )
        address, self.client_port = await self._clients.start(connect, options.bind, options.port)
        on_failure.push_async_callback(self._clients.close)
        on_failure.callback(self.api.close)
        if not was_empty:
            await skip_lost_revisions(directory, self.host, self.group, self.store)
        events.may_age_leases = True
        if options.stream_port is not None:
            from pyraft.host import serve_clients

            self._stream = await serve_clients(
                self.group,
                join_address(options.bind, options.stream_port),
                query=self.store.answer,
                check=check_command,
                tls=credentials.stream,
                insecure=options.insecure,
            )
        self.api.open()
        self._noting = asyncio.create_task(note_origin(directory, self.host, GROUP))
        self._noting.add_done_callback(report_crash)
        logger.info(
            "node %d serves other nodes at %s and clients at %s:%d",
            options.id,
            self.host.address,
            address,
            self.client_port,
        )

    def _make_node(self, config: Config) -> RawNode | NodeProxy:
        """Create the Raft core, with recording if `options.record` is set."""
        if self.options.record is None:
            return RawNode(config)
        from rafttest.record import RecordingNode

        self.recording = RecordingNode(config, self.options.record, clock=time.time)
        return self.recording

    def _end_on_error(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Fail the host on an unexpected exception; only log errors that the network or a client caused."""
        error = context.get("exception")
        if error is None or isinstance(error, OSError) or is_of_client(context):
            self._log.warn(0, context["message"] + (f": {error!r}" if error is not None else ""))
        else:
            self.host.fail(error)

    async def stop(self) -> None:
        """Transfer leadership, drain requests and close. Raises LogError.

        Every request gets an answer: those still pending after a second are answered when the group closes.
        """
        self.operation.health.leave()
        if self._noting is not None:
            self._noting.cancel()
        if self.group.leader == self.host.node and len(self.group.members.voters) > 1:
            try:
                await self.group.transfer(seconds=_TRANSFER_TICKS * self.host.options.tick_seconds)
            except (ChangeRefusedError, NotServedError) as error:
                logger.warning("stopping as the leader, though no other node has taken the lead: %s", error)
        self.api.close()
        await self._clients.drain(_DRAIN_SECONDS)
        self.api.give_up_uploads()
        if self._stream is not None:
            await self._stream.close()
        await self.operation.close()
        await self._clients.close()
        await self.host.close_group(GROUP)
        await self._runner.cleanup()
        await self.host.close()
        if self.recording is not None:
            self.recording.close()

    def die(self, error: BaseException) -> int:
        """Report a fatal error and return the status with which to exit immediately."""
        if self.recording is not None:
            self.recording.note(f"died of {type(error).__name__}: {error}")
            self.recording.close()
        status = report(error)
        if status == EXIT_BUG:
            complain(f"node {self.options.id} at that time: {self.group.status()}")
        return status


def complain(text: str) -> None:
    """Print one error line to stderr."""
    with contextlib.suppress(OSError):  # stderr may be a file on the disk that failed
        print(f"raftexample: {printable(text)}", file=sys.stderr, flush=True)


async def run(options: Settings) -> int:
    """Run a node until a signal or a fatal error; return the exit status."""
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    node = Node(options)
    starting = asyncio.create_task(node.start())

    def end() -> None:
        starting.cancel()  # startup may be waiting for other nodes
        stop.set()

    native.on_stop(loop, end)
    try:
        await starting
    except asyncio.CancelledError:
        if not stop.is_set():
            raise
        logger.info("stopped before it had started")
        return 0
    except Exception as error:
        return report(error, is_starting=True)
    tune_garbage_collector()
    node.host.failure.add_done_callback(lambda _: stop.set())
    if options.go_compat:
        from .removal import wait_until_removed  # It loads the HTTP client, which no other node needs.

        removal = asyncio.create_task(wait_until_removed(node.host, node.group, options))
        removal.add_done_callback(lambda _: stop.set())
    await stop.wait()
    if not node.host.failure.done():
        logger.info("stopping")
        try:
            await node.stop()
        except TimeoutError as error:  # closing waits for the disk
            node.host.fail(LogError(str(options.data_dir), str(error)))
        except Exception as error:
            node.host.fail(error)
    if node.host.failure.done():
        os._exit(node.die(node.host.failure.result()))  # exit immediately, without notifying clients or peers
    return 0


def report(error: BaseException, *, is_starting: bool = False) -> int:
    """Print why the node is exiting and return the exit status. Only a bug gets a traceback."""
    cause = error
    if isinstance(error, GroupError) and error.__cause__ is not None:  # the group failed while opening
        cause, is_starting = error.__cause__, False
    if isinstance(cause, NodeFailedError):
        cause = cause.cause
    if _is_of_disk(cause):
        text = str(cause).rstrip(".")
        complain(f"{text}. The disk cannot be relied on: this node stops, and acknowledges nothing more")
        return EXIT_DISK
    if is_starting and _is_of_address(cause):
        complain(str(cause) if "cannot listen" in str(cause) else f"cannot listen: {cause}")
        return EXIT_TRY_AGAIN
    if isinstance(cause, _REFUSALS) or (is_starting and isinstance(cause, GroupError | ValueError | OSError)):
        complain(str(cause))
        return EXIT_REFUSED
    with contextlib.suppress(OSError):
        traceback.print_exception(cause)
    complain(f"stopped by the error above: {error}")
    return EXIT_BUG


def _is_of_disk(error: BaseException) -> bool:
    """Return whether `error` means a full, failing or hung disk, so a restart may succeed."""
    if isinstance(error, DataDirectoryError):
        return error.is_disk_failure
    return isinstance(error, LogError) or (isinstance(error, OSError) and is_of_disk(error))


def _is_of_address(error: BaseException) -> bool:
    """Return whether a port is taken or an address or host name is unavailable, which may be temporary at boot."""
    return isinstance(error, socket.gaierror) or (isinstance(error, OSError) and error.errno in _ADDRESS_ERRORS)


def serve(arguments: list[str]) -> int:
    """Run a node and return the exit status."""
    raise_open_files_limit(OPEN_FILES)  # first, because the default of --max-clients depends on the limit
    options = parse(arguments)
    logs.begin(options.log_level, options.log_format, options.id)
    return run_main(run(options), new_event_loop)
