"""Renders a timeline as one self-contained HTML file that loads no external resources.

Data from a trace is embedded as JSON with every `<` escaped, and the scripts insert it into the page as plain text.
"""

from __future__ import annotations

import html
import json
from importlib.resources import files
from typing import Final

from rafttest.view.encoding import encode
from rafttest.view.timeline import Timeline

SCRIPTS: Final = (
    "model.js",
    "words.js",
    "theme.js",
    "axis.js",
    "arrows.js",
    "signs.js",
    "ruler.js",
    "lanes.js",
    "overview.js",
    "panels.js",
    "help.js",
    "page.js",
)
"""The page's scripts, in dependency order."""


def page(timeline: Timeline) -> str:
    """Return the HTML page for a timeline. The output is deterministic."""
    data = json.dumps(encode(timeline), separators=(",", ":")).replace("<", "\\u003c")
    script = "\n".join(_asset(name) for name in SCRIPTS)
    parts = {"title": html.escape(timeline.title), "style": _asset("page.css"), "data": data, "script": script}
    return "".join([parts.get(piece, piece) for piece in _pieces(_asset("page.html"), parts)])


def _pieces(template: str, names: dict[str, str]) -> list[str]:
    """Split the template so that each `{{name}}` becomes its own piece, and substituted text is never rescanned."""
    pieces = [template]
    for name in names:
        (place,) = [at for at, piece in enumerate(pieces) if f"{{{{{name}}}}}" in piece]
        before, _, after = pieces[place].partition(f"{{{{{name}}}}}")
        pieces[place : place + 1] = [before, name, after]
    return pieces


def _asset(name: str) -> str:
    return (files("rafttest.view") / "assets" / name).read_text(encoding="utf-8").rstrip("\n")
