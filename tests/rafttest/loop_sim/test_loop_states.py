"""`sim-loop` compares application states by their contents, and names the path to a difference."""

import sqlite3
from collections import deque
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from random import Random

import msgspec
import pytest
from sortedcontainers import SortedDict, SortedSet

from raftpb import ConfState
from rafttest.loop_sim.states import first_difference, freeze


class Plain:
    def __init__(self, value):
        self.value, self.me = value, self

    def __getstate__(self):
        return {}  # Snapshot code of this kind must not decide what is compared.


class Slotted:
    __slots__ = ("__value",)

    def __init__(self, value):
        self.__value = value


@dataclass(frozen=True)
class Key:
    value: int


class Struct(msgspec.Struct):
    value: int


def frozen(value):
    return freeze(value, lambda kind: pytest.fail(f"{kind} was skipped"))


@pytest.mark.parametrize(
    ("make", "path"),
    [
        (lambda n: {"a": [0, Plain(n)]}, "state['a'][1].value"),
        (Slotted, "state._Slotted__value"),
        (Struct, "state.value"),
        (lambda n: deque(range(n)), "len(state)"),
        (lambda n: {Key(n)}, "an item of state"),
        (lambda n: {(1, n): float("nan")}, "state[(1, 1)]"),
        (lambda n: bytearray([n]), "state"),
        (lambda n: date(2020, 1, n), "state"),
        (Decimal, "state"),
        (Random, "state"),
        (lambda n: ConfState([n]), "state"),
    ],
)
def test_states_are_compared_by_content_and_a_difference_is_reported_with_its_path(make, path):
    assert frozen(make(1)) == frozen(make(1))
    assert frozen(make(1)) != frozen(make(2))
    assert first_difference(frozen(make(1)), frozen(make(2)))[0].startswith(path)


def test_state_comparison_ignores_dict_order_and_tuple_versus_list():
    assert frozen({"a": (1, 2), "b": 0}) == frozen({"b": 0, "a": [1, 2]})


def test_frozen_copy_of_a_state_is_unaffected_by_later_mutation():
    state = {"a": [1], "b": {2}, "c": {"d": 3}}
    copy = frozen(state)
    state["a"].append(0), state["b"].add(0), state["c"].clear()
    assert copy == frozen({"a": [1], "b": {2}, "c": {"d": 3}})


def test_copying_application_state_skips_an_uncopyable_object_and_reports_its_type():
    skipped = []
    with closing(sqlite3.connect(":memory:")) as connection:
        freeze({"database": connection}, skipped.append)
    assert skipped == [sqlite3.Connection]


def test_state_comparison_prints_a_differing_date_in_iso_format():
    assert first_difference(frozen(date(2020, 1, 1)), frozen(date(2020, 1, 2)))[2] == "'date 2020-01-02'"


@pytest.mark.parametrize("make", [SortedSet, lambda keys: SortedDict(dict.fromkeys(keys))])
def test_state_comparison_ignores_the_internal_caches_of_sorted_collections(make):
    grown = make(range(3000))
    for key in range(10, 3000):
        grown.pop(key) if isinstance(grown, dict) else grown.remove(key)
    assert frozen(grown) == frozen(make(range(10)))
