"""The text that the site takes from the code. site_hooks.py puts it into the pages.

A page marks a block with two lines:

    <!-- generated: NAME -->
    <!-- end: NAME -->

Each module `generated_*.py` in this folder has `BLOCKS = {NAME: function}`. The function takes no arguments and returns
the Markdown that goes between the two lines. git has only the markers, except in the pages of `COMMITTED`. Run this
file to bring those up to date.
"""

from __future__ import annotations

import re
import runpy
from collections.abc import Callable
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[3]
BEGIN = re.compile(r"^<!-- generated: (.*) -->$", re.MULTILINE)
COMMITTED = [ROOT / "docs/reference/trace-commands.md"]


@cache
def declared() -> dict[str, Callable[[], str]]:
    """Return the function of each block."""
    modules = sorted(Path(__file__).parent.glob("generated_*.py"))
    return {name: cache(make) for path in modules for name, make in runpy.run_path(str(path))["BLOCKS"].items()}


def emptied(text: str) -> str:
    """Return a page's text with only the markers of its blocks."""
    return re.sub(r"^(<!-- generated: ([^\n]*) -->\n).*?^(?=<!-- end: \2 -->$)", r"\1", text, flags=re.M | re.S)


def filled(text: str) -> str:
    """Return a page's text with its blocks. Raises ValueError for a block that is unknown, or has other text."""
    for name in BEGIN.findall(text):
        begin, end = f"<!-- generated: {name} -->", f"<!-- end: {name} -->"
        if name not in declared():
            raise ValueError(f"no generated_*.py declares the block {name}")
        block = f"{begin}\n\n{declared()[name]().strip()}\n\n{end}"
        text = text.replace(f"{begin}\n{end}", block)
        if block not in text:
            raise ValueError(f"the line after {begin} must be {end}, or the block is out of date: run {__file__}")
    return text


if __name__ == "__main__":
    for page in COMMITTED:
        page.write_text(filled(emptied(page.read_text(encoding="utf-8"))), encoding="utf-8", newline="\n")
