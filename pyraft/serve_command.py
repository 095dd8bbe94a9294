"""The subcommand `pyraft serve`. It is apart from `pyraft.service`, so that `pyraft --help` needs no extra."""

from __future__ import annotations

import importlib
from argparse import Namespace
from typing import Any

from pyraft.user_input import argument, typed_choice, typed_text

_LEVELS = ("debug", "info", "warning", "error")


def add_commands(commands: Any) -> None:
    """Add the subcommand to those of `pyraft`."""
    serve = commands.add_parser(
        "serve",
        help="run a node of a pyraft.service application",
        description="Run a node of a pyraft.service.Service until SIGTERM or Ctrl-C. The PYRAFT_* variables have its "
        "settings; without them it is a cluster of its own on this machine.",
    )
    serve.add_argument(
        "service",
        nargs="?",
        type=typed_text,
        metavar="MODULE:NAME",
        help="the Service, such as shop:app (default: one with the ready-made parts alone)",
    )
    serve.add_argument(
        "--log-level",
        type=argument(typed_choice, _LEVELS),
        default="info",
        help=f"{', '.join(_LEVELS)} (default: info)",
    )
    serve.set_defaults(run=_serve)


def _serve(options: Namespace) -> int:
    code: int = importlib.import_module("pyraft.service.serving").serve(options.service, options.log_level)
    return code
