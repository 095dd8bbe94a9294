"""A model check of the rules for skipping a request whose `apply` fails, with crashes, fixes and late proposals."""

import itertools
from typing import NamedTuple

import pytest

from pyraft.host.base.verdicts import Verdict, decode_verdict, key_of
from pyraft.host.replica.skipping.rules import Rules

INDEX = 7
KEY = key_of(INDEX, 1)


class Member(NamedTuple):
    fails: bool
    """What its program does with the request."""
    has_entry: bool = False
    had_entry_at_start: bool = False
    mark: str = ""
    """Empty, "written" or "synced"."""
    phase: str = "before"
    """Or "failed", "marking", "waiting", "ran", "skipped", "stopped"."""
    announced: int = 0
    """What the others have heard last; a crash leaves it."""
    has_run: bool = False
    has_skipped: bool = False


class World(NamedTuple):
    members: tuple[Member, ...]
    proposed: frozenset[bool] = frozenset()
    """Verdicts on their way, which may be logged at any later time."""
    first: bool | None = None
    """The first verdict in the log."""
    restarts: int = 0


def rules_of(member, kind):
    rules = kind([KEY] if member.mark else [], INDEX if member.had_entry_at_start else INDEX - 1)
    if member.phase == "waiting":
        rules.wait(KEY, fails=member.fails)
    return rules


def after_verdict(member, skips):
    if skips:
        return member._replace(phase="skipped", has_skipped=True)
    return member._replace(phase="stopped") if member.fails else member._replace(phase="ran", has_run=True)


def steps(member, first, kind):
    """Yield what a member can become next, short of a restart."""
    rules = rules_of(member, kind)
    if not member.has_entry:
        yield member._replace(has_entry=True)
    elif member.phase == "before" and KEY in rules.marks:
        yield member._replace(phase="marking")  # it may not know of a verdict yet
    elif member.phase == "before":
        yield member._replace(phase="failed") if member.fails else member._replace(phase="ran", has_run=True)
    elif member.phase == "failed" and rules.may_mark(KEY):
        yield member._replace(phase="marking", mark="written")
    elif member.phase == "failed":
        yield member._replace(phase="stopped")
    elif member.phase == "marking":
        yield member._replace(phase="waiting", mark="synced")
    if first is not None and (member.phase == "waiting" or (member.phase == "before" and KEY in rules.marks)):
        yield after_verdict(member, first)
    if member.phase != "stopped":
        yield member._replace(announced=rules.announcement)


def successors(world, kind, most_restarts):
    for place, member in enumerate(world.members):

        def with_member(new, place=place):
            return world._replace(members=(*world.members[:place], new, *world.members[place + 1 :]))

        yield from map(with_member, steps(member, world.first, kind))
        if member.phase != "stopped" and world.first is None:
            others = {id: one.announced for id, one in enumerate(world.members) if id != place}
            next_key = key_of(INDEX + 1) if member.phase in ("ran", "skipped") else KEY
            for verdict in rules_of(member, kind).proposals(next_key, others):
                yield world._replace(proposed=world.proposed | {verdict.skips})
        if world.restarts < most_restarts:
            for fails, mark in itertools.product((False, True), {member.mark, member.mark.replace("written", "")}):
                new = member._replace(fails=fails, mark=mark, phase="before", had_entry_at_start=member.has_entry)
                yield with_member(new)._replace(restarts=world.restarts + 1)
    yield from (world._replace(first=skips, proposed=frozenset()) for skips in world.proposed)


def explore(programs, most_restarts, kind=Rules):
    """Return all worlds that can be reached, and those in which nothing more happens."""
    todo = [World(tuple(map(Member, programs)))]
    seen, ends = {*todo}, []
    while todo:
        world = todo.pop()
        following = {*successors(world, kind, most_restarts)} - {world}
        if not following:
            ends.append(world)
        todo += following - seen
        seen |= following
    return seen, ends


def is_split(world):
    """True if the request has run somewhere, and is skipped."""
    return world.first is True and any(one.has_run for one in world.members)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "restarts"), [(1, 4), (2, 3), pytest.param(3, 2, marks=pytest.mark.long)])
def test_request_applied_by_one_member_is_never_skipped_by_another(size, restarts):
    for programs in itertools.combinations_with_replacement((False, True), size):
        worlds, _ = explore(programs, restarts)
        assert not any(map(is_split, worlds))
    assert {world.first for world in worlds} == {None, False, True}


@pytest.mark.parametrize("programs", [*itertools.combinations_with_replacement((False, True), 3)], ids=str)
def test_request_is_skipped_if_apply_fails_on_all_members_and_otherwise_failing_members_stop(programs):
    _, ends = explore(programs, 0)
    expected = ("skipped",) * 3 if all(programs) else tuple("stopped" if fails else "ran" for fails in programs)
    assert {tuple(one.phase for one in world.members) for world in ends} == {expected}


def test_request_that_crashed_apply_is_run_by_all_members_or_skipped_by_all_once_apply_is_fixed():
    _, ends = explore((True, True), 2)
    corrected = [world for world in ends if not any(one.fails for one in world.members)]
    phases = {tuple(one.phase for one in world.members) for world in corrected}
    assert phases == {("ran", "ran"), ("skipped", "skipped")}


class MarksOldEntries(Rules):
    def may_mark(self, key):
        return True


class TakesAMajority(Rules):
    def lacking(self, others):
        return super().lacking(others)[1:]


class ForgetsMarks(Rules):
    def __init__(self, marks, last_at_start):
        super().__init__((), last_at_start)


@pytest.mark.parametrize("kind", [MarksOldEntries, TakesAMajority, ForgetsMarks])
def test_model_check_finds_diverging_members_if_any_rule_for_skipping_failed_requests_is_removed(kind):
    assert any(is_split(world) for programs in ((True, False), (True, True)) for world in explore(programs, 1, kind)[0])


def test_a_skip_verdict_round_trips_through_its_golden_bytes():
    data = bytes.fromhex("0202 0000000000070001 01")
    assert (Verdict(KEY, True).encode(), decode_verdict(data)) == (data, Verdict(KEY, True))
    assert decode_verdict(data[:-1]) is None
