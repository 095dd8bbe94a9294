"""Settings of a node: from the command line, the environment and a file, which all know the same options.

table      Settings: every option, once
values     how each kind of value is read from text
sources    the three sources, and which of them counts
checks     what does not go together
"""

from __future__ import annotations

from .sources import parse
from .table import Settings

__all__ = ["Settings", "parse"]
