"""A node's settings. The command line, the environment and a file all accept the same options.

table      Settings: the definition of every option
values     how each kind of value is read from text
sources    the three sources, and their precedence
checks     conflicting and derived settings
"""

from __future__ import annotations

from .sources import parse, parse_restore
from .table import Settings

__all__ = ["Settings", "parse", "parse_restore"]
