"""Options: what cannot work is refused, with the way out."""

from __future__ import annotations

import math
from dataclasses import fields
from typing import Any

import pytest

from pyraft.host.net.limits import Limits
from pyraft.host.options import GroupOptions, HostOptions

THREE = {1: "a:1", 2: "b:1", 3: "c:1"}


@pytest.mark.parametrize(
    ("options", "address"),
    [
        pytest.param({"founders": THREE}, "a:1", id="as the founders' list says"),
        pytest.param({"founders": THREE, "listen": "0.0.0.0:9"}, "a:1", id="listening everywhere"),
        pytest.param({"join": ["a:1"], "listen": "localhost:9"}, "127.0.0.1:9", id="where it listens"),
        pytest.param({"join": ["a:1"], "listen": "0.0.0.0:9", "advertise": "http://D:9/"}, "d:9", id="as it says"),
    ],
)
def test_where_others_reach_a_node(options: dict[str, Any], address: str) -> None:
    assert HostOptions(cluster="x", node=1, **options).own_address() == address


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        pytest.param({"node": 0}, "node is 0; expected a number from 1", id="no id"),
        pytest.param({"node": 2**63}, r"expected a number from 1 to 2\^63 - 1", id="an id too large"),
        pytest.param({"cluster": ""}, "expected a name of 1 to 100", id="no name"),
        pytest.param({"cluster": "a\nb"}, "printable", id="a name of two lines"),
        pytest.param({"join": ["d:1"]}, "founds a cluster, or joins one", id="founder and joiner"),
        pytest.param({"node": 4}, "node 4 is not among the founders .* use join", id="a founder who is none"),
        pytest.param(
            {"log": "paper"}, "log is 'paper'; expected one of sqlite, segments, rocksdb", id="no kind of log"
        ),
        pytest.param({"tick_seconds": 0}, "tick_seconds is 0", id="no time"),
        pytest.param({"founders": {1: "a:1", 0: "b:1"}}, "founder 0: expected an id", id="a founder without an id"),
        pytest.param({"founders": {1: "a:1", 2: "A:1"}}, "founders 1 and 2 have the same address a:1", id="two in one"),
        pytest.param({"founders": {1: "a"}}, "expected an address host:port, got 'a'", id="an address that is none"),
        pytest.param({"founders": {}}, "give founders, advertise or listen", id="nowhere"),
        pytest.param({"founders": {}, "listen": "0.0.0.0:1"}, "that other nodes can reach", id="everywhere"),
    ],
)
def test_what_no_host_can_be(options: dict[str, Any], reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        HostOptions(**{"cluster": "x", "node": 1, "founders": THREE, **options})


@pytest.mark.parametrize(
    "options",
    [
        *({"election_ticks": 0}, {"max_reads": 0}, {"batch_bytes": 0}, {"max_client_sessions": 2**32}),
        *({"request_seconds": 0}, {"request_seconds": math.inf}, {"request_seconds": math.nan}, {"idle_ticks": -1}),
    ],
    ids=str,
)
def test_what_no_group_can_be(options: dict[str, Any]) -> None:
    ((name, value),) = options.items()
    with pytest.raises(ValueError, match=f"{name} is {value}; expected"):
        GroupOptions(**options)


@pytest.mark.parametrize("option", ["max_request_bytes", "batch_bytes"])
def test_an_entry_fits_into_a_message(option: str) -> None:
    """Otherwise the first that does not is never replicated, nor is anything after it."""

    def check(size: int) -> None:
        options: dict[str, Any] = {option: size}
        GroupOptions(**options).check_fit(Limits())

    check(8 << 20)
    with pytest.raises(ValueError, match=f"{option} is 8388609; expected at most 8388608, or larger message_bytes"):
        check((8 << 20) + 1)


@pytest.mark.parametrize("name", [field.name for field in fields(GroupOptions) if field.type in ("int", "float")])
def test_a_number_that_is_given_as_text_is_named(name):
    with pytest.raises(TypeError, match=f"^{name} is '1'; expected"):
        GroupOptions(**{name: "1"})
