"""Settings: where a node keeps its data and finds the others, from PYRAFT_* variables or from code."""

from __future__ import annotations

import difflib
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from pyraft.host import GroupOptions, HostOptions, TlsFiles
from pyraft.service.errors import SettingsError
from pyraft.user_input import (
    StrPath,
    quoted,
    read_text,
    typed_choice,
    typed_list,
    typed_members,
    typed_path,
    typed_text,
)

logger = logging.getLogger(__name__)

LOCAL_NODE: Final = "127.0.0.1:9021"
LOCAL_CLIENTS: Final = "127.0.0.1:8021"
"""The ports of a node that was given no addresses."""

_PREFIX: Final = "PYRAFT_"
_TLS: Final = ("TLS_CERTIFICATE", "TLS_KEY", "TLS_AUTHORITY")
_MOST_EPOCH: Final = 2**40


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """The settings of one node. Each has a variable with its name in capitals after `PYRAFT_`, unless it says
    otherwise. Without `founders` and `join`, node 1 is a cluster of its own.
    """

    cluster: str = "pyraft"
    """The name of the cluster."""
    node: int = 1
    """This node's id. Never use it with another data directory."""
    data_dir: StrPath = ""
    """The directory of the log and the snapshots. Empty: `pyraft-data-ID` in the working directory; `pyraft-data`
    without `founders` and `join`, so that a first try does not pass for a founder of a later cluster."""
    log: str = ""
    """The kind of log, as in `HostOptions`. Empty: that of the directory; `segments` in a new one."""
    founders: Mapping[int, str] = field(default_factory=dict)
    """The addresses of the founding nodes by id, including this one: `1=HOST:PORT,2=HOST:PORT`."""
    join: Sequence[str] = ()
    """Addresses of members of a running cluster, which then add this node."""
    accept_joiners: bool = True
    """Add the nodes that ask this one with `join`, and become a voter after joining. If not, an operator does that."""
    listen: str = ""
    """The address to listen at for other nodes. Empty: `advertise`."""
    advertise: str = ""
    """The address at which other nodes reach this one. Empty: that in `founders`, or else `listen`."""
    client_listen: str = ""
    """The address to listen at for clients. Empty: none, or 127.0.0.1:8021 if no address at all is set."""
    client_advertise: str = ""
    """The address at which clients reach this node. Empty: `client_listen`, with this node's host for 0.0.0.0."""
    max_clients: int = 256
    """Clients that may be connected at the same time. Each process of a worker is one, and all use the leader."""
    admin_listen: str = ""
    """The address to listen at for the commands of `pyraft`, metrics and the dashboard. Empty: none."""
    admin_token: str = field(default="", repr=False)
    """The token that the admin port demands; PYRAFT_ADMIN_TOKEN_FILE names a file with it."""
    admin_tokens: StrPath = ""
    """A file with several tokens for the admin port, and their roles."""
    tls: TlsFiles | None = None
    """The certificates for all ports: PYRAFT_TLS_CERTIFICATE, PYRAFT_TLS_KEY and PYRAFT_TLS_AUTHORITY."""
    tick_seconds: float = 0.1
    """Seconds between heartbeats. An election begins after 10 to 20 ticks without one."""
    epoch: int = 0
    """The least epoch that a new or restored cluster begins with. The wall clock counts if it is higher."""
    lossy_snapshots: bool = False
    """Make snapshots that do not give back the state as it is, such as one with a subclass in a list."""
    group: GroupOptions = field(default_factory=GroupOptions)
    """Limits and times of the group; it has no variable."""

    @classmethod
    def from_env(cls, environ: Mapping[str, str] | None = None, **defaults: Any) -> Settings:
        """Read the PYRAFT_* variables; `defaults` hold for those that are unset or empty. Raises SettingsError."""
        given = _variables(environ)
        _warn_of_typos(given)
        values = {name.lower(): _read(name, given[name], read) for name, read in _READERS.items() if name in given}
        if "admin_token" not in values and "ADMIN_TOKEN_FILE" in given:
            values["admin_token"] = _read("ADMIN_TOKEN_FILE", given["ADMIN_TOKEN_FILE"], _token_in)
        if (tls := tls_from_env(environ)) is not None:
            values["tls"] = tls
        settings = cls(**(values := {**defaults, **values}))
        if "node" not in values and (settings.join or len(settings.founders) > 1):
            raise SettingsError("each node of a cluster needs an id of its own: set PYRAFT_NODE")
        settings.host_options()
        return settings

    @property
    def client_port(self) -> str:
        """The address to listen at for clients, with the default filled in; empty for none."""
        is_local = not (self.founders or self.join or self.listen or self.advertise)
        return self.client_listen or (LOCAL_CLIENTS if is_local else "")

    def host_options(self) -> HostOptions:
        """Return the options of the node's host. Raises SettingsError."""
        if not (type(self.epoch) is int and 0 <= self.epoch <= _MOST_EPOCH):
            raise SettingsError(f"PYRAFT_EPOCH: expected a number from 0 to 2^40, got {self.epoch!r}")
        if not isinstance(self.founders, Mapping):
            raise TypeError(f"founders is {self.founders!r:.60}; expected a dict of addresses by the ids of nodes")
        if self.max_clients < 1:
            raise SettingsError(f"PYRAFT_MAX_CLIENTS: expected at least 1, got {self.max_clients}")
        if self.join and not (self.advertise or self.listen):
            raise SettingsError("PYRAFT_JOIN needs this node's own address: set PYRAFT_LISTEN or PYRAFT_ADVERTISE")
        if self.node != 1 and not (self.founders or self.join):
            raise SettingsError(
                f"PYRAFT_NODE is {self.node}, but neither PYRAFT_FOUNDERS nor PYRAFT_JOIN says of which cluster; only "
                "node 1 founds one alone without them"
            )
        own = self.advertise or self.founders.get(self.node) or self.listen or LOCAL_NODE
        try:
            return HostOptions(
                cluster=self.cluster,
                node=self.node,
                data_dir=self.data_dir or (f"pyraft-data-{self.node}" if self.founders or self.join else "pyraft-data"),
                log=self.log,
                founders=self.founders or ({} if self.join else {self.node: own}),
                join=self.join,
                listen=self.listen,
                advertise=self.advertise,
                client_address=self.client_advertise or _reachable(self.client_port, own),
                tls=self.tls,
                tick_seconds=self.tick_seconds,
            )
        except ValueError as error:
            raise SettingsError(f"the PYRAFT_* settings cannot work: {error}") from None


def tls_from_env(environ: Mapping[str, str] | None = None) -> TlsFiles | None:
    """Return the certificates that PYRAFT_TLS_* name; None if they name none. Raises SettingsError."""
    given = _variables(environ)
    missing = [_PREFIX + name for name in _TLS if name not in given]
    if len(missing) == len(_TLS):
        return None
    if missing:
        raise SettingsError(f"TLS also needs {' and '.join(missing)}")
    return TlsFiles(*(_read(name, given[name], typed_path) for name in _TLS))


def addresses_from_env() -> list[str]:
    """Return the client ports that PYRAFT_ADDRESSES names, or else that of the one local node."""
    return typed_list(_variables(None).get("ADDRESSES", LOCAL_CLIENTS))


def _variables(environ: Mapping[str, str] | None) -> dict[str, str]:
    """Return the variables that have a value, without their prefix."""
    items = (os.environ if environ is None else environ).items()
    return {name.removeprefix(_PREFIX): text for name, text in items if name.startswith(_PREFIX) and typed_text(text)}


def _warn_of_typos(given: Mapping[str, str]) -> None:
    """Other programs have variables with the same prefix, so an unknown one is no error, unless the node would
    run alone for want of the one that was meant.
    """
    known = [*_READERS, *_TLS, "ADDRESSES", "ADMIN", "ADMIN_TOKEN_FILE", "ADMIN_CA", "ADMIN_CERT", "ADMIN_KEY"]
    for name in sorted(given.keys() - known):
        for meant in difflib.get_close_matches(name, known, 1, 0.8):
            if meant in ("FOUNDERS", "JOIN") and not given.keys() & {"FOUNDERS", "JOIN"}:
                raise SettingsError(f"{_PREFIX}{name} is no setting; write {_PREFIX}{meant}, or unset it to run alone")
            logger.warning("%s%s is not used; is %s%s meant?", _PREFIX, name, _PREFIX, meant)


def _read(name: str, text: str, read: Callable[[str], Any]) -> Any:
    try:
        return read(text)
    except ValueError as error:
        raise SettingsError(f"{_PREFIX}{name}: {error}") from None


def _whole(text: str) -> int:
    if not (digits := typed_text(text)).isdecimal() or len(digits) > 19:
        raise ValueError(f"expected a whole number, got {quoted(text)}")
    return int(digits)


def _seconds(text: str) -> float:
    try:
        return float(typed_text(text))
    except ValueError:
        raise ValueError(f"expected a number of seconds, got {quoted(text)}") from None


def _token_in(path: str) -> str:
    if not (token := typed_text(read_text(typed_path(path), 4096))):
        raise ValueError(f"{path} is empty")
    return token


def _addresses(text: str) -> list[str]:
    """Read a list of addresses; one that was copied from PYRAFT_FOUNDERS has an id before each."""
    return list(typed_members(text).values()) if "=" in text else typed_list(text)


def _switch(text: str) -> bool:
    on, off = ("1", "true", "yes", "on"), ("0", "false", "no", "off")
    return typed_choice(text, on + off) in on


def _reachable(listen: str, own: str) -> str:
    """Return where clients reach a port that listens at `listen`; empty if that is not known."""
    host, _, port = listen.rpartition(":")
    if not listen or port == "0":
        return ""
    return f"{own.rpartition(':')[0]}:{port}" if host in ("", "0.0.0.0", "[::]") else listen


_READERS: Final[dict[str, Callable[[str], Any]]] = {
    "CLUSTER": typed_text,
    "NODE": _whole,
    "DATA_DIR": typed_path,
    "LOG": typed_text,
    "FOUNDERS": typed_members,
    "JOIN": _addresses,
    "ACCEPT_JOINERS": _switch,
    "LISTEN": typed_text,
    "ADVERTISE": typed_text,
    "CLIENT_LISTEN": typed_text,
    "CLIENT_ADVERTISE": typed_text,
    "MAX_CLIENTS": _whole,
    "ADMIN_LISTEN": typed_text,
    "ADMIN_TOKEN": typed_text,
    "ADMIN_TOKENS": typed_path,
    "TICK_SECONDS": _seconds,
    "EPOCH": _whole,
    "LOSSY_SNAPSHOTS": _switch,
}
