"""Settings: where a node keeps its data and finds the others, from PYRAFT_* variables or from code."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final

from pyraft.host import GroupOptions, HostOptions, Secret, TlsFiles, normalize_address
from pyraft.host.support import has_log, is_loopback
from pyraft.service.credentials import VARIABLES, secret_from_env, tls_from_env
from pyraft.service.errors import SettingsError
from pyraft.service.stray_settings import check_strays
from pyraft.user_input import (
    StrPath,
    quoted,
    typed_choice,
    typed_list,
    typed_members,
    typed_path,
    typed_text,
)
from pyraft.util.secret_files import read_secret

logger = logging.getLogger(__name__)

LOCAL_NODE: Final = "127.0.0.1:9021"
LOCAL_CLIENTS: Final = "127.0.0.1:8021"
"""The ports of a node that was given no addresses."""

_PREFIX: Final = "PYRAFT_"
_MOST_EPOCH: Final = 2**40
_NO_IDS: Final = "PYRAFT_FOUNDERS has no ids, so replicas draw their ids and join by themselves: unset {}"


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """The settings of one node. Each has a variable with its name in capitals after `PYRAFT_`, unless it says
    otherwise. Without `founders` and `join`, node 1 is a cluster of its own.
    """

    cluster: str = "pyraft"
    """The name of the cluster."""
    node: int = 1
    """This node's id. Never use it with another data directory. Not for `founders` without ids."""
    data_dir: StrPath = ""
    """The directory of the log and the snapshots. Empty: `pyraft-data-ID` in the working directory; `pyraft-data`
    without `founders` and `join`, so that a first try does not pass for a founder of a later cluster;
    `pyraft-replica` for `founders` without ids."""
    log: str = ""
    """The kind of log, as in `HostOptions`. Empty: that of the directory; `segments` in a new one."""
    founders: Mapping[int, str] | Sequence[str] = field(default_factory=dict)
    """The addresses of the founding nodes by id, including this one: `1=HOST:PORT,2=HOST:PORT`. Or, without ids, those
    of the replicas that vote: `HOST:PORT,HOST:PORT`. Then all replicas have the same settings but for `advertise`, each
    directory draws its id, and an empty one replaces its predecessor."""
    new_cluster: bool = True
    """Found a cluster if there is no data. Turn it off after the first start, and lost volumes cannot pass for that."""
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
    """The token that the admin port demands."""
    admin_token_file: StrPath = ""
    """A file with that token, which is read again when it changes. It counts in place of `admin_token`."""
    admin_tokens: StrPath = ""
    """A file with several tokens for the admin port, and their roles."""
    tls: TlsFiles | None = None
    """The certificates for all ports: PYRAFT_TLS_CERTIFICATE, PYRAFT_TLS_KEY and PYRAFT_TLS_AUTHORITY. Or a
    `Secret` that they are derived from: PYRAFT_SECRET or PYRAFT_SECRET_FILE."""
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
        values = {name.lower(): _read(name, given[name], read) for name, read in _READERS.items() if name in given}
        if "admin_token" in values:
            values["admin_token_file"] = ""
        elif "admin_token_file" in values:
            values["admin_token"] = _read("ADMIN_TOKEN_FILE", given["ADMIN_TOKEN_FILE"], _token_in)
        if (tls := secret_from_env(environ) or tls_from_env(environ)) is not None:
            values["tls"] = tls
        settings = cls(**(values := {**defaults, **values}))
        known = [_PREFIX + name for name in (*_READERS, *VARIABLES)]
        check_strays(os.environ if environ is None else environ, known, settings._missed())
        if settings.listed:
            if "node" in values:
                raise SettingsError(_NO_IDS.format("PYRAFT_NODE"))
        elif "node" not in values and (settings.join or len(settings.founders) > 1):
            raise SettingsError(
                "each node of a cluster needs an id of its own: set PYRAFT_NODE, or give all nodes a PYRAFT_FOUNDERS "
                "without ids"
            )
        blank = _blank_variables(environ)
        settings._check_blanks(blank, settings.host_options(), has_id="node" in values)
        return settings

    def _check_blanks(self, blank: Collection[str], options: HostOptions, has_id: bool) -> None:
        """Compose, Helm and shells leave a variable empty when its value is missing. Raise SettingsError if a new
        directory would then found a cluster of its own; otherwise warn.
        """
        assert options.data_dir is not None
        is_harmful = False
        if not (self.founders or self.join) and (names := [name for name in ("FOUNDERS", "JOIN") if name in blank]):
            problem = f"{_PREFIX}{names[0]} is set but empty, so this node is a cluster of its own"
            remedy = "give it the addresses, or unset it to run alone"
            # Of nodes with ids only node 1 starts without a list, and nobody joins a node that only loopback reaches.
            is_harmful = not has_id and bool(self.advertise or not is_loopback(options.own_address()))
        elif self.listed and not self.data_dir and "DATA_DIR" in blank:
            problem = f"PYRAFT_DATA_DIR is set but empty, so the data is in {options.data_dir.absolute()}"
            remedy = "name a directory on the replica's volume, or unset it"
        elif self.new_cluster and "NEW_CLUSTER" in blank:
            problem = "PYRAFT_NEW_CLUSTER is set but empty, so empty directories may found a new cluster"
            remedy = "write yes or no"
        else:
            return
        if is_harmful and not has_log(options.data_dir):
            raise SettingsError(f"{problem}: {remedy}")
        logger.warning("%s: %s", problem, remedy)

    @property
    def client_port(self) -> str:
        """The address to listen at for clients, with the default filled in; empty for none."""
        is_local = not (self.founders or self.join or self.listen or self.advertise)
        return self.client_listen or (LOCAL_CLIENTS if is_local else "")

    @property
    def listed(self) -> tuple[str, ...]:
        """The `founders`, normalised and sorted, if they have no ids; otherwise empty. Raises SettingsError."""
        if isinstance(self.founders, Mapping):
            return ()
        if isinstance(self.founders, str) or not isinstance(self.founders, Sequence):
            raise TypeError(f"founders is {self.founders!r:.60}; expected a dict of addresses by id, or a list of them")
        addresses = sorted(_read("FOUNDERS", one, _address) for one in self.founders)
        if twice := [one for one, following in pairwise(addresses) if one == following]:
            raise SettingsError(f"PYRAFT_FOUNDERS names {twice[0]} twice")
        return tuple(addresses)

    def _missed(self) -> list[str]:
        """Return the settings that are not given, and that a node must not overlook in a misspelled variable."""
        return [
            *(() if self.founders or self.join else ("FOUNDERS", "JOIN")),
            *(() if self.tls is not None else ("SECRET", "SECRET_FILE")),
            *(("DATA_DIR",) if self.listed and not self.data_dir else ()),
            *(("NEW_CLUSTER",) if self.new_cluster else ()),
        ]

    def _others_listed(self) -> list[str]:
        """Return the listed addresses but this replica's. Raises SettingsError for settings that conflict."""
        unwanted = {"NODE": self.node != 1, "JOIN": self.join, "ACCEPT_JOINERS": not self.accept_joiners}
        for name, is_set in unwanted.items():
            if is_set:
                raise SettingsError(_NO_IDS.format(_PREFIX + name))
        if not self.advertise:
            raise SettingsError("PYRAFT_FOUNDERS has no ids, so set PYRAFT_ADVERTISE to this replica's own address")
        if self.tls is not None and self.tls.node_name and not isinstance(self.tls, Secret):
            raise SettingsError("certificates name ids, and PYRAFT_FOUNDERS has none: use PYRAFT_SECRET for TLS")
        own = _read("ADVERTISE", self.advertise, _address)
        return [address for address in self.listed if address != own]

    def host_options(self) -> HostOptions:
        """Return the options of the node's host; for `founders` without ids, `node` is yet to be replaced by the id of
        the directory. Raises SettingsError.
        """
        if not (type(self.epoch) is int and 0 <= self.epoch <= _MOST_EPOCH):
            raise SettingsError(f"PYRAFT_EPOCH: expected a number from 0 to 2^40, got {self.epoch!r}")
        founders = self.founders if isinstance(self.founders, Mapping) else {}
        join = self._others_listed() if self.listed else self.join
        if self.max_clients < 1:
            raise SettingsError(f"PYRAFT_MAX_CLIENTS: expected at least 1, got {self.max_clients}")
        if self.join and not (self.advertise or self.listen):
            raise SettingsError("PYRAFT_JOIN needs this node's own address: set PYRAFT_LISTEN or PYRAFT_ADVERTISE")
        if self.node != 1 and not (self.founders or self.join):
            raise SettingsError(
                f"PYRAFT_NODE is {self.node}, but neither PYRAFT_FOUNDERS nor PYRAFT_JOIN says of which cluster; only "
                "node 1 founds one alone without them"
            )
        own = self.advertise or founders.get(self.node) or self.listen or LOCAL_NODE
        usual_dir = f"pyraft-data-{self.node}" if founders or join else "pyraft-data"
        try:
            return HostOptions(
                cluster=self.cluster,
                node=self.node,
                data_dir=self.data_dir or ("pyraft-replica" if self.listed else usual_dir),
                log=self.log,
                founders=founders or ({} if join or self.listed else {self.node: own}),
                join=join,
                listen=self.listen,
                advertise=self.advertise,
                client_address=self.client_advertise or _reachable(self.client_port, own),
                tls=self.tls,
                tick_seconds=self.tick_seconds,
            )
        except ValueError as error:
            raise SettingsError(f"the PYRAFT_* settings cannot work: {error}") from None


def addresses_from_env() -> list[str]:
    """Return the client ports that PYRAFT_ADDRESSES names, or else that of the one local node."""
    return typed_list(_variables(None).get("ADDRESSES", LOCAL_CLIENTS))


def _variables(environ: Mapping[str, str] | None) -> dict[str, str]:
    """Return the variables that have a value, without their prefix."""
    items = (os.environ if environ is None else environ).items()
    return {name.removeprefix(_PREFIX): text for name, text in items if name.startswith(_PREFIX) and typed_text(text)}


def _blank_variables(environ: Mapping[str, str] | None) -> set[str]:
    """Return the variables that are set to nothing, or to nothing but commas, without their prefix."""
    items = (os.environ if environ is None else environ).items()
    return {name.removeprefix(_PREFIX) for name, text in items if name.startswith(_PREFIX) and not typed_list(text)}


def _read(name: str, text: str, read: Callable[[str], Any]) -> Any:
    try:
        return read(text)
    except (ValueError, OSError) as error:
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
    if not (token := typed_text(read_secret(typed_path(path)))):
        raise ValueError(f"{path} is empty")
    return token


def _address(text: str) -> str:
    if isinstance(text, str) and "$" in text:
        raise ValueError(f"{quoted(text)} has a variable that was not replaced; in Kubernetes, define that one first")
    return normalize_address(text)


def _founders(text: str) -> dict[int, str] | list[str]:
    return typed_members(text) if "=" in text else typed_list(text) or typed_members(text)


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
    "FOUNDERS": _founders,
    "NEW_CLUSTER": _switch,
    "JOIN": _addresses,
    "ACCEPT_JOINERS": _switch,
    "LISTEN": typed_text,
    "ADVERTISE": typed_text,
    "CLIENT_LISTEN": typed_text,
    "CLIENT_ADVERTISE": typed_text,
    "MAX_CLIENTS": _whole,
    "ADMIN_LISTEN": typed_text,
    "ADMIN_TOKEN": typed_text,
    "ADMIN_TOKEN_FILE": typed_path,
    "ADMIN_TOKENS": typed_path,
    "TICK_SECONDS": _seconds,
    "EPOCH": _whole,
    "LOSSY_SNAPSHOTS": _switch,
}
