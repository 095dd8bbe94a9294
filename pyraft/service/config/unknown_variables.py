"""Reports environment variables that seem to be meant for the service, but that it does not read.

Other programs may use the same prefix, so these are warnings. It is an error only if, without the intended setting, the
node would run alone as its own cluster, be allowed to bootstrap a new cluster, accept connections without its secret,
or keep a replica's data outside its volume.
"""

from __future__ import annotations

import difflib
import logging
import re
from collections.abc import Collection, Mapping
from typing import Final

from pyraft.service.errors import SettingsError
from pyraft.user_input import printable, typed_text

logger = logging.getLogger("pyraft.service.settings")

_PREFIX: Final = "PYRAFT_"
_OF_OTHERS: Final = re.compile(
    r"ADDRESSES|ADMIN(_CA|_CERT|_KEY)?"  # workers and commands
    r"|COMPILE|PGO|TESTS?_\w+|OTHER_PYTHON|REPOSITORY"  # builds and tests
    r"|(\w+_)?(SERVICE_(HOST|PORT\w*)|PORT_\d+_(TCP|UDP)\w*)"  # Kubernetes sets them for a Service named pyraft
)
_GUESSES: Final = {
    **dict.fromkeys(("PEERS", "MEMBERS", "NODES", "REPLICAS", "SEEDS", "SERVERS", "INITIAL_CLUSTER"), "FOUNDERS"),
    **dict.fromkeys(("ID", "NODE_ID"), "NODE"),
    **dict.fromkeys(("DATA", "DIR", "DIRECTORY"), "DATA_DIR"),
    **dict.fromkeys(("PASSWORD", "CLUSTER_SECRET", "SECRET_PATH"), "SECRET"),
    **dict.fromkeys(("TOKEN", "TOKENS"), "ADMIN_TOKEN"),
}
_ADDRESS: Final = re.compile(r":\d+/?\s*(?:[,;\s]|$)")
_NODES: Final = re.compile(r":\d|\S[,;\s]+\S|[a-zA-Z]\.\w|\d\.\d+\.\d")
"""Matches a value that may name nodes: an address with a port, a list, a host name or an IP address."""


def check_strays(environ: Mapping[str, str], known: Collection[str], missed: Collection[str]) -> None:
    """Warn about variables in `environ` that are not `known`, or whose value belongs in another variable.

    Raise SettingsError instead if the variable seems meant for one of the unset settings in `missed`.
    """
    is_alone = "FOUNDERS" in missed
    names = [name.removeprefix(_PREFIX) for name in known]
    for variable, text in sorted(environ.items()):
        name, lists_nodes = variable.removeprefix(_PREFIX), len(_ADDRESS.findall(text)) > 1
        if variable in (f"{_PREFIX}CLUSTER", "RAFTEXAMPLE_CLUSTER") and lists_nodes:
            what = "is the name of the cluster" if variable in known else "is a setting of raftexample"
            problem = f"{variable} {what}, and not this service's list of nodes"
            if is_alone:
                raise SettingsError(f"{problem}; write {_PREFIX}FOUNDERS, or unset it to run alone")
            logger.warning("%s", problem)
        elif variable.startswith(_PREFIX) and variable not in known and typed_text(text):
            if _OF_OTHERS.fullmatch(name) or text.startswith("tcp://"):
                continue
            close = _meant(name, names)
            # PYRAFT_REPLICAS=1 or PYRAFT_SEEDS=42 names no node, and may be the application's own variable.
            is_no_list = _GUESSES.get(name) == "FOUNDERS" and not _NODES.search(text)
            if close in missed and not is_no_list:
                raise SettingsError(f"{variable} is not a setting; write {_PREFIX}{close}, or unset it")
            meant = close or ("FOUNDERS" if lists_nodes and is_alone else "")
            logger.warning("%s is not used%s", printable(variable), f"; is {_PREFIX}{meant} meant?" if meant else "")


def log_misspelled(environ: Mapping[str, str], names: Collection[str]) -> None:
    """Warn about variables that look like misspellings of `names` (given without the prefix).

    Other variables are ignored, because a client's environment may also contain a node's settings.
    """
    for variable in sorted(one for one in environ if one.startswith(_PREFIX)):
        name = variable.removeprefix(_PREFIX)
        if name not in names and (close := _meant(name, names)) in names:
            logger.warning("%s is not used; is %s meant?", printable(variable), _PREFIX + close)


def _meant(name: str, names: Collection[str]) -> str:
    return _GUESSES.get(name) or next(iter(difflib.get_close_matches(name.upper(), names, 1, 0.8)), "")
