"""etcd with its defaults, built from `benchmarks/peers/etcd`."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from typing import Final, cast

from benchmarks import builds
from benchmarks.versus.asking import Address, ask
from benchmarks.versus.cluster import Command, Place


class Etcd:
    """See Nodes."""

    title: Final = "etcd 3.7.4"

    def build(self) -> None:
        """See Nodes."""
        builds.go_peer("etcd")

    def command(self, place: Place) -> Command:
        """See Nodes."""
        members = ",".join(f"node-{id}={_url(peer)}" for id, peer in place.peers.items())
        options = {
            "name": f"node-{place.id}",
            "data-dir": str(place.directory / "data"),
            "listen-peer-urls": _url(place.peer),
            "initial-advertise-peer-urls": _url(place.peer),
            "listen-client-urls": _url(place.client),
            "advertise-client-urls": _url(place.client),
            "initial-cluster": members,
        }
        program = str(builds.go_peer("etcd"))
        return Command((program, "server", *(f"--{name}={value}" for name, value in options.items())))

    def leader(self, place: Place) -> int:
        """See Nodes."""
        status = cast(Mapping[str, str], ask(place.client, "/v3/maintenance/status", {}))
        answer = cast(Mapping[str, list[Mapping[str, str]]], ask(place.client, "/v3/cluster/member/list", {}))
        leader = status.get("leader", "0")
        names = [member.get("name", "") for member in answer["members"] if member["ID"] == leader]
        return int(names[0].removeprefix("node-") or 0) if names else 0


def has_key(place: Place, key: str) -> bool:
    """Ask a node for a key, by a linearizable read. Raises OSError if it does not answer."""
    answer = ask(place.client, "/v3/kv/range", {"key": b64encode(key.encode()).decode()})
    return "kvs" in cast(Mapping[str, object], answer)


def _url(address: Address) -> str:
    return f"http://{address[0]}:{address[1]}"
