"""The commands of docs/reference/trace-commands.md, from the declarations that traces are checked against."""

from __future__ import annotations

import textwrap
from collections.abc import Mapping
from functools import partial
from typing import Any

from rafttest.trace.arithmetic import confchange_env, quorum_env
from rafttest.trace.command import Spec
from rafttest.trace.interaction import env


def _list(commands: Mapping[str, Spec[Any]]) -> str:
    lines = [f"- `{f'{name} {spec.usage}'.strip()}`: {spec.summary}" for name, spec in commands.items()]
    return "\n".join(textwrap.fill(line, 120, subsequent_indent="  ", break_on_hyphens=False) for line in lines)


_KINDS = {"clusters": env.COMMANDS, "configurations": confchange_env.COMMANDS, "quorums": quorum_env.COMMANDS}

BLOCKS = {name: partial(_list, commands) for name, commands in _KINDS.items()}
