"""Reads settings. In order of precedence: the command line, the environment, a file, the defaults.

    --snapshot-count 5000       RAFTEXAMPLE_SNAPSHOT_COUNT=5000       snapshot-count = 5000

Every value is turned into text and parsed as `Settings` specifies. An unknown option is rejected with a suggestion.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import Field, fields
from pathlib import Path
from typing import Any, Final, NoReturn

import pyraft
from pyraft.user_input import InputError, argument, parse_toml, printable, read_text, typed_path, typed_text

from .checks import check_ports, complete, join_by_cluster
from .table import Settings
from .values import flag

PREFIX: Final = "RAFTEXAMPLE_"
OF_CTL: Final = frozenset({"RAFTEXAMPLE_ENDPOINTS", "RAFTEXAMPLE_TOKEN_FILE", "RAFTEXAMPLE_CA_FILE"})
"""Environment variables of `ctl`, which a node ignores."""

_OF_KUBERNETES: Final = re.compile(
    r"\w+_(SERVICE_(HOST|PORT(_\w+)?)=.*|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?=.*|PORT=(tcp|udp|sctp)://.*)"
)
"""Matches the NAME=VALUE variables that Kubernetes sets in each pod for a Service named raftexample*."""

_FIELDS: Final[Mapping[str, Field[Any]]] = {one.name.replace("_", "-"): one for one in fields(Settings)}

_SECTIONS: Final[Mapping[str, str]] = {
    "id": "the node and its cluster",
    "listen": "addresses",
    "cert-file": "security",
    "snapshot-count": "operation",
}
"""Section titles for --help, keyed by each section's first option."""

Given = dict[str, tuple[str, str]]
"""Maps an option's name to (its source, for error messages; its text)."""


def parse(arguments: Sequence[str] | None = None, environment: Mapping[str, str] | None = None) -> Settings:
    """Parse the settings of `raftexample serve`; exit with status 2 if they are invalid."""
    parser = _parser("raftexample serve", "[OPTION ...]", "One node of a replicated key-value store.")
    _, settings = _parse(parser, sys.argv[1:] if arguments is None else arguments, environment)
    try:
        check_ports(settings)
    except ValueError as error:
        parser.error(printable(str(error)))
    return settings


def parse_restore(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> tuple[Path, Settings]:
    """Parse the file and the settings of `raftexample restore` likewise. It opens no port, so none is checked."""
    parser = _parser(
        "raftexample restore",
        "FILE [OPTION ...]",
        "Create the data directory of one initial member of a new store from a backup. Run it for each initial member "
        "before its first start. It takes the options of `serve`, and uses --id, --cluster, --cluster-name, --data-dir "
        "and --log.",
    )
    parser.add_argument("file", metavar="FILE", type=argument(typed_path), help="a file of `raftexample ctl backup`")
    options, settings = _parse(parser, arguments, environment)
    if settings.join:
        parser.error("--join: only initial members are restored; a node that joins gets the data from them")
    return options.file, settings


def _parse(
    parser: argparse.ArgumentParser, arguments: Sequence[str], environment: Mapping[str, str] | None
) -> tuple[argparse.Namespace, Settings]:
    options, unknown = parser.parse_known_args(_with_two_dashes(arguments))
    environment = os.environ if environment is None else environment
    if unknown:
        parser.error(
            f"there is no {printable(unknown[0], 80)}{_nearest(unknown[0], [f'--{name}' for name in _FIELDS])}"
        )
    file = options.config or environment.get(f"{PREFIX}CONFIG", "")
    try:
        in_file = _from_file(typed_path(file)) if typed_text(file) else {}
        given = {**in_file, **_from_environment(environment), **_from_flags(options)}
        joins_cluster = _take_join_flag(given)
        values: dict[str, Any] = {_FIELDS[name].name: _read(name, *one) for name, one in given.items()}
        settings = Settings(**values)
        return options, complete(join_by_cluster(settings) if joins_cluster else settings)
    except ValueError as error:
        parser.error(printable(str(error)))


def _with_two_dashes(arguments: Sequence[str]) -> list[str]:
    """Rewrite `-id` as `--id`, and likewise the other flags of etcd's raftexample, since Go accepts both forms."""
    return [f"-{one}" if one.partition("=")[0] in ("-id", "-cluster", "-port", "-join") else one for one in arguments]


def _take_join_flag(given: Given) -> bool:
    """Remove `join` from `given` if it is a boolean rather than an address list; return whether it was true."""
    try:
        is_set = flag(given["join"][1])
    except (KeyError, ValueError):
        return False
    del given["join"]
    return is_set


def _from_flags(options: argparse.Namespace) -> Given:
    texts = {name: getattr(options, field.name) for name, field in _FIELDS.items()}
    return {name: (f"--{name}", text) for name, text in texts.items() if text is not None}


def _from_environment(environment: Mapping[str, str]) -> Given:
    """Read options from the environment. Raises ValueError for an unknown RAFTEXAMPLE_ variable."""
    names = {PREFIX + name.replace("-", "_").upper(): name for name in _FIELDS}
    given = {}
    for variable, text in environment.items():
        if _OF_KUBERNETES.fullmatch(f"{variable}={text}"):
            continue
        if variable in names:
            given[names[variable]] = (variable, text)
        elif variable.startswith(PREFIX) and variable not in OF_CTL and variable != f"{PREFIX}CONFIG":
            raise ValueError(f"there is no setting for the variable {variable}{_nearest(variable, names)}")
    return given


def _from_file(path: Path) -> Given:
    """Read options from a TOML file. Raises ValueError if it is unreadable or has an unknown key."""
    try:
        document = parse_toml(read_text(path), str(path))
    except InputError as error:
        raise ValueError(f"--config {error}") from None
    for key, value in document.items():
        if key not in _FIELDS:
            raise ValueError(f"{path}: there is no setting {printable(key, 80)}{_nearest(key, _FIELDS)}")
        if any(isinstance(one, dict | list) for one in (value if isinstance(value, list) else [value])):
            raise ValueError(f"{path}: {key}: expected a value as on the command line, or a list of such values")
    return {key: (f"{path}: {key}", _text(value)) for key, value in document.items()}


def _text(value: object) -> str:
    """Convert a TOML value to its command-line form."""
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)


def _read(name: str, where: str, text: str) -> object:
    try:
        return _FIELDS[name].metadata["read"](text)
    except ValueError as error:
        raise ValueError(f"{where}: {error}") from None


def _nearest(name: str, names: Iterable[str]) -> str:
    import difflib

    near = difflib.get_close_matches(name.partition("=")[0][:80], names, n=1)
    return f"; did you mean {near[0]}?" if near else "; --help names them all"


class _Version(argparse.Action):
    def __call__(self, *_: object) -> NoReturn:
        print(f"raftexample {pyraft.__version__}, Python {platform.python_version()}")
        raise SystemExit(0)


def _parser(command: str, usage: str, description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=command,
        usage=f"%(prog)s {usage}",
        description=description,
        epilog=f"Each option can also be set in the environment, as {PREFIX}DATA_DIR for --data-dir, or in the file of "
        '--config, as data-dir = "...". Flags override the environment, which overrides the file.',
        allow_abbrev=False,
    )
    parser.add_argument("--version", action=_Version, nargs=0, help="print the version")
    parser.add_argument("--config", metavar="FILE", help="a file with options, in TOML")
    section: argparse._ActionsContainer = parser
    for name, field in _FIELDS.items():
        if name in _SECTIONS:
            section = parser.add_argument_group(_SECTIONS[name])
        about = field.metadata
        default = field.default_factory() if callable(field.default_factory) else field.default
        tail = f" (default: {default})" if type(default) in (int, str) and default != "" else ""
        text = about["help"] if "(default:" in about["help"] else about["help"] + tail
        is_flag = about["read"] is flag
        more: dict[str, Any] = {"nargs": "?", "const": "true"} if is_flag or name == "join" else {}
        section.add_argument(f"--{name}", metavar=about["metavar"] or "BOOL", help=text.replace("%", "%%"), **more)
    return parser
