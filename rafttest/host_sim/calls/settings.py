"""The options of one process, and the candidate values from which each option is randomly chosen."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from pyraft.host import ClientLimits, GroupOptions, Limits
from rafttest.host_sim.calls.choices import Choices

_HUGE: Final = 2**62
_YEAR: Final = 365 * 86400.0
_LONGEST_PROMISE_SECONDS: Final = 10.0
"""Longest election timeout for which leases are enabled. A promise not to vote also binds the restarted process,
whatever its options.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """All options of one process that the test may randomize."""

    tick_seconds: float = 0.1
    close_seconds: float = 60.0
    balance_leaders: bool = False
    group: GroupOptions = field(default_factory=GroupOptions)
    limits: Limits = field(default_factory=Limits)
    clients: ClientLimits = field(default_factory=ClientLimits)
    is_workable: bool = True
    """False if no host could serve with these values, such as a timeout below the latency. All other invariants still
    apply.
    """


@dataclass(frozen=True, slots=True)
class Values:
    """Candidate values for one option. A host must serve with the `workable` ones, but need not with the others."""

    workable: tuple[object, ...]
    unworkable: tuple[object, ...] = ()


_EITHER: Final = Values((False, True))
_ANY_COUNT: Final = Values((1, 3, _HUGE))
_ANY_SIZE: Final = Values((1, 200, _HUGE))
_ANY_RATE: Final = Values((0, 1 << 16, _HUGE))

VALUES: Final[Mapping[str, Mapping[str, Values]]] = {
    "": {
        "tick_seconds": Values((0.1, 0.2), (0.02, 60.0)),
        "close_seconds": Values((1e-9, 0.05, _YEAR, math.inf)),
        "balance_leaders": _EITHER,
    },
    "group": {
        "election_ticks": Values((5, 8, 12), (2, 3, 2**60 - 1)),
        "request_seconds": Values((2.0, 5.0), (1e-9, 0.1, _YEAR)),
        "max_request_bytes": Values((1 << 20,), (1, 16)),
        "max_requests": _ANY_COUNT,
        "max_waiting_bytes": _ANY_SIZE,
        "max_reads": _ANY_COUNT,
        "max_client_sessions": Values((1, 2, 2**32 - 1)),
        "batch_bytes": Values((1, 64, 1 << 20)),
        "batch_seconds": Values((0.0, 1e-9, 0.1), (1.0,)),
        "inflight_bytes": _ANY_SIZE,
        "snapshot_entries": _ANY_COUNT,
        "snapshot_bytes": _ANY_SIZE,
        "snapshot_seconds": Values((0.0, 1e-9, 0.5, _YEAR)),
        "keep_snapshots": _ANY_COUNT,
        "catch_up_entries": Values((0, 1, _HUGE)),
        "catch_up_bytes": Values((0, 200, _HUGE)),
        "slow_follower_bytes": Values((0, 200, _HUGE)),
        "idle_ticks": Values((0, 1, 3, _HUGE)),
        "learner_margin": Values((0, 2, _HUGE)),
        "lease_reads": _EITHER,
        "promise_lease": _EITHER,
        "isolate_apply_errors": _EITHER,
    },
    "limits": {
        "message_bytes": Values(((2 << 20) + (1 << 16), _HUGE, math.inf)),
        "snapshot_bytes": Values((1 << 30, _HUGE), (1, 500)),
        "queued_messages": Values((16, _HUGE), (1,)),
        "queued_bytes": Values((4000, _HUGE), (1,)),
        "queued_snapshots": _ANY_COUNT,
        "connections": Values((64, _HUGE), (1,)),
        "handshakes": Values((16, _HUGE), (1,)),
        "outgoing_snapshots": _ANY_COUNT,
        "incoming_snapshots": _ANY_COUNT,
        "snapshot_bytes_per_second_out": _ANY_RATE,
        "snapshot_bytes_per_second_in": _ANY_RATE,
        "snapshot_bytes_per_second_made": _ANY_RATE,
        "lookups": Values((0, 1, _HUGE)),
        "handshake_seconds": Values((1.0, 3.0), (1e-3, math.inf)),
        "write_seconds": Values((1.0, _YEAR, math.inf), (1e-3,)),
        "ping_seconds": Values((0.7, 3.0), (0.05, math.inf)),
        "snapshot_grace_seconds": Values((0.0, 5.0), (math.inf,)),
        "least_snapshot_bytes_per_second": Values((1 << 16, _HUGE), (1,)),
        "first_retry_seconds": Values((0.02, 1.0), (math.inf,)),
        "last_retry_seconds": Values((0.1, 2.0), (math.inf,)),
        "refused_retry_seconds": Values((0.1, 2.0), (math.inf,)),
    },
    "clients": {
        "connections": _ANY_COUNT,
        "requests": _ANY_COUNT,
        "bytes": _ANY_SIZE,
        "all_bytes": _ANY_SIZE,
    },
}
"""The candidate values of each option, grouped by the `Settings` field that holds it ("" for `Settings` itself)."""


def draw_settings(choose: Choices, base: Settings, *, must_work: bool = False) -> Settings:
    """Return `base` with random values for some options. Unless `must_work`, one value may keep the host from
    serving.
    """
    settings, share = base, choose.pick((0.05, 0.2, 0.5))
    options = [(part, name, values) for part, named in VALUES.items() for name, values in named.items()]
    for part, name, values in options:
        if choose.chance(share):
            settings = _with_value(settings, part, name, choose.pick(values.workable))
    if not must_work and choose.chance(0.2):
        part, name, values = choose.pick([option for option in options if option[2].unworkable])
        settings = replace(_with_value(settings, part, name, choose.pick(values.unworkable)), is_workable=False)
    if settings.tick_seconds * settings.group.election_ticks > _LONGEST_PROMISE_SECONDS:
        settings = replace(settings, group=replace(settings.group, lease_reads=False, promise_lease=False))
    return replace(settings, clients=replace(settings.clients, network=settings.limits))


def _with_value(settings: Settings, part: str, name: str, value: Any) -> Settings:
    """Return `settings` with one option changed, or unchanged if the value conflicts with other options."""
    with suppress(ValueError):
        changed = replace(
            settings, **{part: replace(getattr(settings, part), **{name: value})} if part else {name: value}
        )
        changed.group.check_fit(changed.limits)
        return changed
    return settings
