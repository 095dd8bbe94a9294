"""The invariants of docs/contributing/simulators.md, from the declarations that the checkers use."""

from __future__ import annotations

import textwrap
from collections.abc import Mapping
from functools import partial

from rafttest import streams
from rafttest.storage import invariants as storage
from tests.simulators.deployment import invariants as replicas
from tests.simulators.invariants import core, hosts
from tests.simulators.service import invariants as parts
from tests.simulators.slow import run as slow


def _list(invariants: Mapping[str, str]) -> str:
    lines = [f"- **{name}**: {' '.join(text.split())}" for name, text in invariants.items()]
    return "\n".join(textwrap.fill(line, 120, subsequent_indent="  ", break_on_hyphens=False) for line in lines)


_INVARIANTS: dict[str, Mapping[str, str]] = {
    "core": core.INVARIANTS,
    "hosts": hosts.INVARIANTS,
    "slow": slow.INVARIANTS,
    "parts": {
        name: text
        for name, text in parts.INVARIANTS.items()
        if name not in {*parts.FAILING_INVARIANTS, *parts.REPORT_INVARIANTS}
    },
    "failing": parts.FAILING_INVARIANTS,
    "reports": parts.REPORT_INVARIANTS,
    "replicas": replicas.INVARIANTS,
    "storages": storage.READ_LAWS,
    "log-stores": storage.LOG_LAWS,
    "streams": {name: str(check.__doc__) for name, check in streams.CHECKS.items()},
}

BLOCKS = {name: partial(_list, invariants) for name, invariants in _INVARIANTS.items()}
