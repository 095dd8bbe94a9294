"""Finds environment variables that are meant for the service, but that it does not read."""

from __future__ import annotations

import difflib
import logging
import re
from collections.abc import Collection, Mapping
from typing import Final

from pyraft.service.errors import SettingsError
from pyraft.user_input import printable, typed_text

logger = logging.getLogger(__name__)

_PREFIX: Final = "PYRAFT_"
_OF_OTHERS: Final = re.compile(
    r"ADDRESSES|ADMIN(_CA|_CERT|_KEY)?|STOP_EVENT"  # workers, commands, and child processes on Windows
    r"|COMPILE|TESTS?_\w+|(OTHER|WINDOWS)_PYTHON|REPOSITORY"  # builds and tests
    r"|(\w+_)?(SERVICE_(HOST|PORT\w*)|PORT_\d+_(TCP|UDP|SCTP)\w*)"  # Kubernetes sets them for a Service named pyraft
)
_LINK: Final = re.compile(r"(\w+_)?PORT=(tcp|udp|sctp)://")
"""Kubernetes sets this too. Only the value tells it from an attempt to choose a port."""
_SYNONYMS: Final = {
    **dict.fromkeys(("PEERS", "MEMBERS", "NODES", "REPLICAS", "SEEDS", "SERVERS", "INITIAL_CLUSTER"), "FOUNDERS"),
    **dict.fromkeys(("ID", "NODE_ID"), "NODE"),
    **dict.fromkeys(("DATA", "DATA_PATH", "DIR", "DIRECTORY"), "DATA_DIR"),
    **dict.fromkeys(("PASSWORD", "CLUSTER_SECRET", "SECRET_PATH"), "SECRET"),
    **dict.fromkeys(("TOKEN", "TOKENS"), "ADMIN_TOKEN"),
}
_ADDRESS: Final = re.compile(r":\d+/?\s*(?:[,;\s]|$)")


def refuse_unknown(environ: Mapping[str, str], names: Collection[str]) -> None:
    """Raise SettingsError for the `PYRAFT_` variables that have a value, and are not among `names` (without prefix)."""
    problems = []
    for variable, text in sorted(environ.items()):
        name = variable.removeprefix(_PREFIX)
        if name == variable or name in names or not typed_text(text):
            continue
        if not (_OF_OTHERS.fullmatch(name) or _LINK.match(f"{name}={text}")):
            remedy = f"write {_PREFIX}{meant}, or unset it" if (meant := _meant(name, names)) else "unset it"
            problems.append(f"{printable(variable)} is not a setting; {remedy}")
    if problems:
        raise SettingsError(". ".join(problems))


def refuse_misplaced_nodes(environ: Mapping[str, str]) -> None:
    """For a node without peers, raise SettingsError if a variable with another purpose lists several addresses."""
    purposes = {"PYRAFT_CLUSTER": "the name of the cluster", "RAFTEXAMPLE_CLUSTER": "a setting of raftexample"}
    for variable, purpose in purposes.items():
        if len(_ADDRESS.findall(environ.get(variable, ""))) > 1:
            raise SettingsError(
                f"{variable} is {purpose}, and not this service's list of nodes; write {_PREFIX}FOUNDERS, or unset it "
                "to run alone"
            )


def log_misspelled(environ: Mapping[str, str], names: Collection[str]) -> None:
    """Warn about variables that look like misspellings of `names` (given without the prefix).

    Other variables are ignored, because a client's environment may also contain a node's settings.
    """
    for variable in sorted(one for one in environ if one.startswith(_PREFIX)):
        name = variable.removeprefix(_PREFIX)
        if name not in names and (close := _meant(name, names)) in names:
            logger.warning("%s is not used; is %s meant?", printable(variable), _PREFIX + close)


def _meant(name: str, names: Collection[str]) -> str:
    return _SYNONYMS.get(name) or next(iter(difflib.get_close_matches(name.upper(), names, 1, 0.8)), "")
