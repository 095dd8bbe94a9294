"""Rejects conflicting settings and fills in derived ones."""

from __future__ import annotations

from pathlib import Path

from pyraft.admin import is_loopback, join_address
from pyraft.host.support import check_reach

from .table import DEFAULT_CLUSTER, Settings
from .values import EXPECTED_MEMBER, founders

_OR_INSECURE = "or --insecure, if the network is your own"


def join_by_cluster(settings: Settings) -> Settings:
    """Turn `--cluster LIST --join` into this node's address and those of the others. Raises ValueError."""
    cluster = settings.cluster or {}
    settings.join = [address for id, address in cluster.items() if id != settings.id]
    if not settings.join:
        raise ValueError(f"--join: {EXPECTED_MEMBER}")
    if settings.id not in cluster:
        raise ValueError(f"--id {settings.id} is not in --cluster: with a bare --join it must list this node")
    settings.advertise = settings.advertise or cluster[settings.id]
    settings.cluster = {}
    if not settings.go_compat:
        instead = f"--join {','.join(settings.join)} --advertise {settings.advertise}"
        raise ValueError(f"--cluster LIST --join needs --go-compat: use {instead}")
    return settings


def complete(settings: Settings) -> Settings:
    """Fill in the derived settings. Raises ValueError if settings conflict."""
    if settings.join and settings.cluster:
        raise ValueError(
            "--cluster is for nodes that bootstrap a cluster, --join for those that join one; give one of them"
        )
    if settings.join and not (settings.listen or settings.advertise):
        raise ValueError("--join needs --listen, the address at which the other nodes will reach this one")
    if not settings.join:
        settings.cluster = settings.cluster or founders(DEFAULT_CLUSTER)
        if settings.id not in settings.cluster:
            raise ValueError(
                f"--id {settings.id} is not in --cluster, which names the nodes {sorted(settings.cluster)}"
            )
    settings.cluster = settings.cluster or {}
    _check_files(settings)
    scheme = "https" if settings.cert_file else "http"
    if settings.client_url is None:
        is_known = settings.port and settings.bind not in ("0.0.0.0", "::")
        settings.client_url = f"{scheme}://{join_address(settings.bind, settings.port)}" if is_known else ""
    elif settings.client_url:  # paths are appended to it, and a doubled slash would name another key
        has_scheme = "://" in settings.client_url
        settings.client_url = f"{'' if has_scheme else f'{scheme}://'}{settings.client_url}".rstrip("/")
    settings.data_dir = settings.data_dir or Path(f"raftexample-{settings.id}")
    return settings


def _check_files(settings: Settings) -> None:
    for names in (("cert_file", "key_file"), ("peer_cert_file", "peer_key_file", "peer_trusted_ca_file")):
        missing = [name for name in names if getattr(settings, name) is None]
        if 0 < len(missing) < len(names):
            flags = [f"--{name.replace('_', '-')}" for name in names]
            raise ValueError(f"{', '.join(flags)} go together; --{missing[0].replace('_', '-')} is missing")
    if settings.stream_trusted_ca_file and not settings.cert_file:
        raise ValueError("--stream-trusted-ca-file needs --cert-file and --key-file: the node shows a certificate, too")


def check_ports(settings: Settings) -> None:
    """Raise ValueError if a port lacks the certificates or tokens that it needs, unless --insecure is set.

    Every port that other machines can reach needs them. With tokens, the stream port needs its CA even on loopback,
    because that port does not check tokens.
    """
    if settings.insecure:
        return
    way_out = f"--bind {settings.bind} needs --cert-file, --key-file and --tokens-file, {_OR_INSECURE}"
    if not settings.cert_file:
        check_reach("client", join_address(settings.bind, settings.port), insecure=False, way_out=way_out)
    if not settings.tokens_file and not is_loopback(settings.bind):
        raise ValueError(f"without tokens, whoever reaches the client port could read and change all data. {way_out}")
    if not settings.peer_cert_file:
        own = settings.listen or settings.advertise or settings.cluster[settings.id]
        way_out = f"It needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, {_OR_INSECURE}"
        check_reach("node", own, insecure=False, way_out=way_out)
    is_guarded = bool(settings.tokens_file) or not is_loopback(settings.bind)
    if settings.stream_port is not None and is_guarded and not settings.stream_trusted_ca_file:
        raise ValueError("--stream-port does not check tokens: it needs --stream-trusted-ca-file, or --insecure")
