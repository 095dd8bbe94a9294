"""Opens the pickles of releases up to 0.18, which name the modules that defined the host's public values then."""

from __future__ import annotations

import sys
from typing import Final

_MOVED: Final = {
    "pyraft.host.large": "pyraft.host.machines.large",
    "pyraft.host.log.directory": "pyraft.disk.directory",
    "pyraft.host.net.limits": "pyraft.net.limits",
    "pyraft.host.net.secret": "pyraft.net.secret",
    "pyraft.host.net.tcp": "pyraft.net.tcp",
    "pyraft.host.net.tls": "pyraft.net.tls",
    "pyraft.host.snapshots.files": "pyraft.disk.files",
    "pyraft.host.snapshots.policy": "pyraft.disk.policy",
}


def install() -> None:
    """Make the old pickles load. Call this once the host is imported."""
    sys.modules.update({old: sys.modules[new] for old, new in _MOVED.items()})
