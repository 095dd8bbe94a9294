"""Parsers for setting values. Each raises ValueError saying what it expected."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from typing import Final

from pyraft.host import normalize_address
from pyraft.user_input import printable, quoted, typed_choice, typed_list, typed_text

EXPECTED_MEMBER: Final = (
    "expected the address of any member of the running cluster, for instance http://127.0.0.1:9021; this node's own is "
    "--listen, and --cluster is for the nodes that bootstrap a cluster"
)


def number(least: int, most: int) -> Callable[[str], int]:
    """Return the function that reads a number from `least` to `most`."""

    def read(text: str) -> int:
        text = typed_text(text)
        if not (text.isascii() and text.isdigit() and len(text) < 20 and least <= int(text) <= most):
            raise ValueError(f"expected a number from {least} to {most}, got {quoted(text)}")
        return int(text)

    return read


def choice(*names: str) -> Callable[[str], str]:
    """Return the function that reads one of `names`, in any letter case."""
    return lambda text: typed_choice(text, names)


def flag(text: str) -> bool:
    """Return True for true, yes, on and 1, False for their opposites; in any letter case."""
    word = typed_text(text).lower()
    if word not in ("true", "yes", "on", "1", "false", "no", "off", "0"):
        raise ValueError(f"expected true or false, got {quoted(text)}")
    return word in ("true", "yes", "on", "1")


def name(text: str) -> str:
    """Parse a cluster name, stripping line ends. Spaces are kept, since running clusters' names may contain them."""
    text = text.strip("\ufeff\t\r\n")
    if text != typed_text(text):
        logging.getLogger("raftexample").warning("spaces and quotes are a part of the cluster's name %s", quoted(text))
    return text


def host(text: str) -> str:
    """Parse a host name or IP address to listen at, dropping any IPv6 brackets."""
    text = typed_text(text).removeprefix("[").removesuffix("]")
    if not text.isprintable() or " " in text or "/" in text or text.count(":") == 1:
        raise ValueError(f"expected a name or an IP address, without a port, got {quoted(text)}")
    return text


def address(text: str) -> str:
    """Return an address in canonical form; empty text stays empty."""
    text = typed_text(text)
    return normalize_address(text) if text else ""


def listening_address(text: str) -> str:
    """Return an address to listen at, `0.0.0.0:9021` for instance, without the `http://` that it may have."""
    return typed_text(text).rpartition("://")[2].rstrip("/")


def addresses(text: str) -> list[str]:
    """Parse a comma-separated list of addresses."""
    if not typed_list(text):
        raise ValueError(EXPECTED_MEMBER)
    return [normalize_address(one) for one in typed_list(text)]


def founders(text: str) -> dict[int, str]:
    """Parse the initial members' addresses by id: `id=address,...`, or bare addresses numbered from 1."""
    found: dict[int, str] = {}
    members = typed_list(text)
    if not members:
        raise ValueError("expected an address host:port for each node")
    if re.search(r"(^|,)\s*,\s*[^\s,]", text) and not all("=" in member for member in members):
        raise ValueError(f"an address is missing between commas, and ids are assigned by position: {quoted(text)}")
    for place, member in enumerate(members, start=1):
        id_text, equals, address = member.rpartition("=")
        id = place if not equals else int(id_text) if id_text.strip().isdecimal() else 0
        if id == 0 or id in found:
            raise ValueError(f"expected id=host:port with another id for each node, got {printable(member, 80)}")
        address = normalize_address(address)
        if address in found.values() and not address.endswith(":0"):
            raise ValueError(f"{address} is named twice")
        found[id] = address
    return found
