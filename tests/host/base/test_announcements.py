"""`Group.announce`: a member's feature levels reach all other members, and do not carry over to its next start."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from virtual_hosts import Hosts, address, play

from pyraft.host import GroupOptions, Limits, NotServedError
from pyraft.host.base.announcements import ANNOUNCE, Announcements, decode, encode


def supported(hosts: Hosts, name: str = "orders") -> set[int]:
    return {hosts.group(id).supported(name) for id in hosts.hosts}


def test_supported_returns_the_lowest_feature_level_that_any_member_announces() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", "other")
        await hosts.lead(1)
        for levels, lowest in (({1: 3, 2: 2}, 0), ({3: 5}, 2), ({2: 4}, 3), ({1: 0}, 0)):
            for id, level in levels.items():
                hosts.group(id).announce("orders", level)
            await asyncio.sleep(0.1)
            assert supported(hosts) == {lowest}
        assert [levels.get("orders") for levels in hosts.group(2).announcements().values()] == [None, 4, 5]
        assert "orders" not in hosts.group(2, "other").announcements()[3]

    play(scenario)


def test_announced_feature_levels_are_forgotten_when_their_node_restarts_or_closes_the_group() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        hosts.network.break_some(1.0)
        for id in hosts.hosts:
            hosts.group(id).announce("orders")
        await hosts.until(lambda: supported(hosts) == {1})
        hosts.kill(3)
        await asyncio.sleep(3)
        assert supported(hosts) == {1}, "a node that is down counts as it was"
        host = await hosts.start(3)
        host._network.announce = lambda group, levels: None  # type: ignore[method-assign]
        await hosts.open_group(3, "main")  # as a release without announcements
        await hosts.until(lambda: hosts.group(1).announcements()[3] == {})
        assert hosts.group(1).supported("orders") == 0
        closed = hosts.group(2)
        await hosts.on(2, hosts.hosts[2].close_group("main"))
        await hosts.until(lambda: hosts.group(1).announcements()[2] == {})
        with pytest.raises(NotServedError, match="closed"):
            closed.announce("orders")

    play(scenario)


def test_node_that_is_being_added_lowers_the_feature_level_that_its_group_supports() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start(1, "main")
        group = hosts.group(1)
        group.announce("orders", 2)
        await hosts.lead(1)
        assert group.supported("orders") == 2
        await hosts.on(1, group.change(learners={2: address(2)}, wait=False))
        assert group.supported("orders") == 0
        await hosts.start(2, "main")
        assert hosts.group(2).supported("orders") == 0, "it knows no members yet"
        hosts.group(2).announce("orders", 1)
        await hosts.until(lambda: supported(hosts) == {1})

    play(scenario, size=1)


@pytest.mark.parametrize(
    ("name", "level", "error"),
    [
        ("", 1, ValueError),
        ("x" * 101, 1, ValueError),
        ("a\nb", 1, ValueError),
        ("pyraft.promise_microseconds", 1, ValueError),
        ("a", -1, ValueError),
        ("a", 2**63, ValueError),
        ("a", 1.5, TypeError),
        (b"a", 1, TypeError),
        ("one too many", 1, ValueError),
    ],
)
def test_announce_refuses_invalid_names_invalid_levels_and_too_many_names(
    name: Any, level: Any, error: type[Exception]
) -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start(1, "main")
        await hosts.lead(1)
        group = hosts.group(1)
        for number in range(64 if name == "one too many" else 1):
            group.announce(f"{number:\\<100}", 2**63 - 1)
        before = group.announcements()
        with pytest.raises(error, match="expected"):
            group.announce(name, level)
        assert group.announcements() == before

    play(scenario, size=1)


def test_request_above_another_members_message_limit_is_refused() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start(1, "main", options=GroupOptions(max_request_bytes=4 << 20))
        for id in (2, 3):
            await hosts.start(id, "main", limits=Limits(message_bytes=(2 << 20) + (1 << 16)))
        await hosts.lead(1)
        with pytest.raises(ValueError, match=r"the limit is 2097152, by `Limits\.message_bytes` of another member"):
            await hosts.propose(1, bytes(3 << 20))
        assert await hosts.propose(1, bytes(2 << 20)) == b"1"

    play(scenario)


def test_announcement_has_a_fixed_wire_format_and_unknown_values_are_skipped() -> None:
    note = b'\x00\x0d{"a":1,"b":2}' + (5).to_bytes(8) + (6).to_bytes(8)
    assert (ANNOUNCE, list(encode({"b": 2, "a": 1}, [5, 6]))) == (7, [note])
    assert decode(note) == ({"a": 1, "b": 2}, [5, 6])
    assert decode(b'\x00\x0f{"a":1,"b":[2]}') == ({"a": 1}, []), "later versions may say more"


@pytest.mark.parametrize("note", [b"", b"\x00\x09{}", b"\x00\x02[]", b"\x00\x02{}123", b"\xea\x60" + b"[" * 60_000])
def test_malformed_announcement_is_ignored(note: bytes) -> None:
    changed: list[int] = []
    Announcements(1, lambda *_: None, changed.append).take_note(2, note + bytes(8))
    assert not changed


def test_announcements_of_many_groups_are_batched_for_a_new_connection() -> None:
    one, two = (Announcements(id, lambda *_: None, lambda _: None) for id in (1, 2))
    for group in range(10_000):
        one.announce(group, {"a": 1 + group % 2})
    notes = [note for _, note in one.first_notes()]
    assert len(notes) == 4
    assert max(map(len, notes)) <= 2**16
    for note in notes:
        two.take_note(1, note)
    assert all(two.of(group, 1) == {"a": 1 + group % 2} for group in range(10_000))
