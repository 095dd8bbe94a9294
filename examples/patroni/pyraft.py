"""A distributed configuration store (DCS) for Patroni 4.1, with a pyraft node inside each Patroni.

Copy this file into `patroni/dcs/`. Patroni loads it if its configuration has a `pyraft` section; see README.md.
"""

import asyncio
import json
import logging
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, fields
from typing import Any, Literal, NoReturn, TypeVar
from uuid import uuid4

from patroni import dcs
from patroni.exceptions import DCSError, PatroniFatalException

from pyraft.service import (
    AsyncClient,
    BlockingClient,
    BlockingNode,
    HistoryLostError,
    Node,
    NotServedError,
    Service,
    Settings,
    Table,
    Transaction,
    connect,
)

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Entry:
    """The value of one of Patroni's keys, and a version that is unique to the write that stored it."""

    value: str
    version: str


R = TypeVar("R")
Condition = Callable[[Entry | None], bool]
"""Decides from a key's present entry, if it has one, whether the key may be changed."""

ENTRIES = Table("patroni/", Entry)
OPTIONS = {field.name for field in fields(Settings)} - {"tls", "group"} | {"addresses", "secret", "secret_file"}
ADDED_BY_PATRONI = {"name", "namespace", "scope", "ttl", "loop_wait", "retry_timeout", "patronictl"}
NO_CITUS = "The pyraft store does not support Citus groups."
PAUSE_SECONDS = 0.1

_deadline: ContextVar[float] = ContextVar("deadline")


def _always(entry: Entry | None) -> bool:
    return True


def _has_version(version: str | None) -> Condition:
    return _always if version is None else lambda entry: entry is not None and entry.version == version


def _variables(section: dict[str, Any]) -> dict[str, str]:
    """Return the options as `PYRAFT_*` variables. Those of the environment take precedence."""
    variables = {"PYRAFT_CLUSTER": str(section["scope"])}
    for name in section.keys() - ADDED_BY_PATRONI:
        value = section[name]
        if name not in OPTIONS:
            raise ValueError(f"{name} is not an option; expected one of {', '.join(sorted(OPTIONS))}")
        if value in (None, "", []) or isinstance(value, dict):
            raise ValueError(f"{name} needs a value, or a list of values")
        variables[f"PYRAFT_{name.upper()}"] = ",".join(map(str, value)) if isinstance(value, list) else str(value)
    return variables | {name: value for name, value in os.environ.items() if value}


def _connect(variables: dict[str, str]) -> BlockingClient:
    if "PYRAFT_ADDRESSES" not in variables:
        raise ValueError("patronictl needs addresses, which lists the client_listen of each node")
    secret = {name: value for name, value in variables.items() if name.startswith("PYRAFT_SECRET")}
    return connect(addresses=variables["PYRAFT_ADDRESSES"], tls=Settings.from_env(secret).tls)


class PyRaft(dcs.AbstractDCS):
    """Keeps Patroni's keys in a replicated table. `AbstractDCS` documents the methods that Patroni calls.

    Attributes:
        store: The node of this Patroni, or the client of `patronictl`. It is closed when the process exits.
    """

    def __init__(self, config: dict[str, Any], mpp: Any) -> None:
        super().__init__(config, mpp)
        if mpp.is_enabled():
            raise PatroniFatalException(NO_CITUS)
        self._ttl: int = config.get("ttl", 30)
        self._retry_timeout: float = config.get("retry_timeout", 10)
        self._is_reachable = True
        try:
            variables = _variables(config)
            self.store = _connect(variables) if self._ctl else self._start_node(variables)
        except Exception as error:
            raise PatroniFatalException(f"The pyraft store cannot start: {error}") from None

    def _start_node(self, variables: dict[str, str]) -> BlockingNode:
        settings = Settings.from_env(variables)
        if not (settings.founders or settings.join):
            raise ValueError("set founders or join; otherwise each Patroni would have its own store, and be a primary")
        app = Service(settings=settings)
        app.while_running(self._follow_leader)
        return BlockingNode(app)

    # -- timeouts

    @property
    def ttl(self) -> int:
        return self._ttl

    def set_ttl(self, ttl: int) -> None:
        if ttl != self._ttl:
            self.event.set()  # Renew the keys now. With their old ttl, they could expire during a longer `loop_wait`.
        self._ttl = ttl

    def set_retry_timeout(self, retry_timeout: float) -> None:
        self._retry_timeout = retry_timeout

    @contextmanager
    def _one_deadline(self) -> Iterator[float]:
        """Give all requests in the block one deadline. A tenth of `retry_timeout` is left for cancelling them."""
        token = _deadline.set(_deadline.get(time.monotonic() + 0.9 * self._retry_timeout))
        try:
            yield _deadline.get()
        finally:
            _deadline.reset(token)

    def _transact(self, function: Callable[[Transaction], Awaitable[R]]) -> R:
        """Try a transaction until the deadline. Any failure is a `DCSError`, which makes a primary demote itself."""

        async def keep_trying(store: Node | AsyncClient) -> R:
            while True:
                with suppress(NotServedError):
                    return await store.transact(function)
                await asyncio.sleep(PAUSE_SECONDS)

        try:
            with self._one_deadline() as end:
                result = self.store.run(lambda store: asyncio.wait_for(keep_trying(store), end - time.monotonic()))
        except Exception as error:
            self._is_reachable = False
            reason = str(error) or "no quorum answered within retry_timeout; check the nodes, addresses and secret"
            logger.warning("A request to the pyraft store failed: %s", reason)
            raise DCSError(reason) from None
        self._is_reachable = True
        return result

    def _best_effort(self, write: Callable[[], R]) -> R | None:
        """Make a write whose failure Patroni tolerates. After a failure, skip these until a request succeeds again.

        Patroni's `ttl` leaves room for two timeouts: one here, and one in the read that begins the next cycle. If each
        write of a cycle could time out, a primary would outlast its leader key.
        """
        if self._is_reachable:
            with suppress(DCSError):
                return write()
        return None

    # -- reading

    def _load_cluster(self, path: str, loader: Callable[[str], R]) -> R:
        # Each of Patroni's cycles begins here. After a fatal error, it stops PostgreSQL and exits.
        if isinstance(self.store, BlockingNode):
            try:
                self.store.wait(0)
            except Exception as error:
                raise PatroniFatalException(f"The pyraft node has failed: {error}") from error
        return loader(path)

    def _postgresql_cluster_loader(self, path: str) -> dcs.Cluster:
        entries = self._transact(lambda tx: tx.items(ENTRIES, path))
        members = {
            name: dcs.Member.from_node(entry.version, name, None, entry.value)
            for key, entry in entries.items()
            if (name := key.removeprefix(path + self._MEMBERS)) != key
        }

        def parse(key: str, parser: Callable[[str, str], R]) -> R | None:
            entry = entries.get(path + key)
            return None if entry is None else parser(entry.version, entry.value)

        def leader(version: str, name: str) -> dcs.Leader:
            return dcs.Leader(version, None, members.get(name) or dcs.Member(version, name, None, {}))

        return dcs.Cluster(
            initialize=parse(self._INITIALIZE, lambda _, value: value),
            config=parse(self._CONFIG, dcs.ClusterConfig.from_node),
            leader=parse(self._LEADER, leader),
            status=dcs.Status.from_node(parse(self._STATUS, lambda _, value: value)),
            members=list(members.values()),
            failover=parse(self._FAILOVER, dcs.Failover.from_node),
            sync=parse(self._SYNC, dcs.SyncState.from_node) or dcs.SyncState.empty(),
            history=parse(self._HISTORY, dcs.TimelineHistory.from_node),
            failsafe=parse(self._FAILSAFE, lambda _, value: json.loads(value)),
        )

    def _mpp_cluster_loader(self, path: str) -> NoReturn:
        raise PatroniFatalException(NO_CITUS)

    async def _follow_leader(self, node: Node) -> None:
        """Wake Patroni when the leader key gets another holder or none, but not when it is only renewed."""
        table = node.table(ENTRIES)
        holder: str | None = None

        def note(entry: Entry | None) -> None:
            nonlocal holder
            previous, holder = holder, entry.value if entry else None
            if holder != previous:
                self.event.set()

        while True:
            with suppress(NotServedError, HistoryLostError):
                current = await table.items(self.leader_path)
                note(current.get(self.leader_path))
                async for change in table.watch(self.leader_path, after=current.revision):
                    note(change.value)
            await asyncio.sleep(PAUSE_SECONDS)

    def watch(self, leader_version: str | None, timeout: float) -> bool:
        if not self.event.wait(timeout):
            return False
        self.event.clear()
        return True

    # -- writing

    def _change(self, key: str, value: str | None, condition: Condition, ttl: int | None) -> str | None:
        """Set a key, or delete it if `value` is None. Return the new version, or None if the condition is false."""
        version = uuid4().hex

        async def change(tx: Transaction) -> str | None:
            entry = await tx.get(ENTRIES, key)
            if entry is not None and entry.version == version:  # An earlier attempt was applied, but not answered.
                return version
            if not condition(entry):
                return None
            if value is None:
                tx.delete(ENTRIES, key)
            else:
                tx.set(ENTRIES, key, Entry(value, version), ttl=ttl)
            return version

        return self._transact(change)

    def _try_change(self, key: str, value: str | None, condition: Condition = _always, ttl: int | None = None) -> bool:
        return bool(self._best_effort(lambda: self._change(key, value, condition, ttl)))

    # -- the leader key

    def _is_mine(self, entry: Entry | None) -> bool:
        return entry is not None and entry.value == self._name

    def attempt_to_acquire_leader(self) -> bool:
        # The key can be this member's already, through a call that timed out.
        return bool(self._change(self.leader_path, self._name, lambda old: not old or self._is_mine(old), self.ttl))

    def take_leader(self) -> bool:
        return self._try_change(self.leader_path, self._name, ttl=self.ttl)

    def update_leader(self, *args: Any, **kwargs: Any) -> bool:
        with self._one_deadline():  # This also writes the status and failsafe keys.
            return bool(super().update_leader(*args, **kwargs))

    def _update_leader(self, leader: dcs.Leader) -> bool:
        # After an outage, the key can expire between a cycle's read and this call. False would demote the primary.
        return self.attempt_to_acquire_leader()

    def delete_leader(self, *args: Any, **kwargs: Any) -> bool:
        with self._one_deadline():  # This also writes the status key.
            return bool(super().delete_leader(*args, **kwargs))

    def _delete_leader(self, leader: dcs.Leader) -> bool:
        return self._try_change(self.leader_path, None, self._is_mine)

    # -- the other keys

    def touch_member(self, data: dict[str, Any]) -> bool:
        return self._try_change(self.member_path, json.dumps(data), ttl=self.ttl)

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        return self._try_change(self.initialize_path, sysid, lambda old: (old is None) == create_new)

    def cancel_initialization(self) -> bool:
        return self._try_change(self.initialize_path, None)

    def set_config_value(self, value: str, version: str | None = None) -> bool:
        return self._try_change(self.config_path, value, _has_version(version))

    def set_failover_value(self, value: str, version: str | None = None) -> bool:
        return self._try_change(self.failover_path, value, _has_version(version))

    def set_sync_state_value(self, value: str, version: str | None = None) -> str | Literal[False]:
        return self._best_effort(lambda: self._change(self.sync_path, value, _has_version(version), None)) or False

    def delete_sync_state(self, version: str | None = None) -> bool:
        return self._try_change(self.sync_path, None, _has_version(version))

    def set_history_value(self, value: str) -> bool:
        return self._try_change(self.history_path, value)

    def _write_status(self, value: str) -> bool:
        return self._try_change(self.status_path, value)

    def _write_leader_optime(self, last_lsn: str) -> bool:
        return self._try_change(self.leader_optime_path, last_lsn)

    def _write_failsafe(self, value: str) -> bool:
        return self._try_change(self.failsafe_path, value)

    def delete_cluster(self) -> bool:
        async def delete_all(tx: Transaction) -> bool:
            for key in await tx.items(ENTRIES, self.client_path("")):
                tx.delete(ENTRIES, key)
            return True

        return bool(self._best_effort(lambda: self._transact(delete_all)))
