"""The host simulator's table of random calls covers each public call, parameter and option, or says why not."""

from __future__ import annotations

import inspect
import math
import re
from dataclasses import fields
from random import Random

import pytest

from pyraft.host import (
    Client,
    ClientLimits,
    ClientServer,
    Group,
    GroupOptions,
    Host,
    HostOptions,
    Limits,
    serve_clients,
)
from rafttest.host_sim.calls import ROWS, Choices, Settings, draw_settings
from rafttest.host_sim.calls.settings import VALUES
from rafttest.host_sim.calls.table import REASONS

OPTIONS = {"": HostOptions, "group": GroupOptions, "limits": Limits, "clients": ClientLimits}


def parameters(call):
    try:
        return [name for name in inspect.signature(call).parameters if name != "self"]
    except (TypeError, ValueError):  # a property, or compiled
        return []


def public():
    calls = {"serve_clients": serve_clients}
    for kind in (Host, Group, Client, ClientServer):
        calls[kind.__name__] = kind
        methods = {name: getattr(kind, name) for name in dir(kind) if not name.startswith("_")}
        calls |= {
            f"{kind.__name__}.{name}": one
            for name, one in methods.items()
            if callable(one) or isinstance(one, property)
        }
    found = {(name, parameter) for name, call in calls.items() for parameter in ("", *parameters(call))}
    return found | {
        (kind.__name__, name) for kind in OPTIONS.values() for name in ("", *(f.name for f in fields(kind)))
    }


def listed():
    text = " ".join([*(row.covers for row in ROWS), *REASONS])
    found = {(name, one) for name, inner in re.findall(r"([\w.]+)\((.*?)\)", text) for one in ("", *inner.split())}
    return found | {(OPTIONS[part].__name__, name) for part, named in VALUES.items() for name in ("", *named)}


def test_every_public_call_parameter_and_option_is_simulated_or_explicitly_exempt():
    missing = sorted(public() - listed())
    # Add a missing name to ROWS or REASONS in rafttest/host_sim/calls/table.py, or to VALUES in settings.py.
    assert not missing, str(missing)


def test_every_call_and_parameter_in_the_simulators_call_table_exists_in_the_public_api():
    has_signature = {name for name, parameter in public() if parameter}
    gone = {one for one in listed() - public() if one[0] in has_signature or not one[1]}
    assert sorted(gone - {("ClientServer.served", "")}) == []  # compiled, it is no property


@pytest.mark.slow
def test_randomly_drawn_host_settings_include_every_test_value_declared_for_each_option():
    choose = Choices.of(Random(1))
    drawn = [draw_settings(choose, Settings()) for _ in range(1500)]
    for part, named in VALUES.items():
        for name, values in named.items():
            seen = {getattr(getattr(one, part) if part else one, name) for one in drawn}
            given = {*values.workable, *values.unworkable}
            assert {2**62 if one == math.inf and one not in seen else one for one in given} <= seen, name


def test_choice_generator_with_no_recorded_choices_picks_first_alternatives_and_default_settings():
    choose = Choices.from_tape([])
    assert (choose.pick("abc"), choose.chance(0.9), choose.rarely(1, 2), choose.some("abc", 2)) == (
        "a",
        False,
        1,
        ["a", "b"],
    )
    assert draw_settings(choose, Settings()) == Settings()
