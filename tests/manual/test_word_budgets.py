"""The manual stays short enough to read. Words are counted as by `wc -w`, with code and any generated text."""

import pytest
from code_blocks import ROOT

THREE_USES = [
    "README.md",
    *(f"docs/{name}.md" for name in ("index", "install", "concepts", "own-loop", "ready", "own-io", "reference/core")),
    *(f"docs/{name}.md" for name in ("raftexample", "traces", "reference/trace-commands", "recording")),
    *(f"examples/{name}.md" for name in ("own_loop/README", "raftexample/operating", "raftexample/reference")),
]


def all_pages():
    """Return all Markdown files, except those that a build, a tool or a benchmark has made."""
    folders = ("docs", "examples", "benchmarks", "tests", "raftpb", "pyraft", "rafttest")
    found = [*ROOT.glob("*.md"), *(page for folder in folders for page in (ROOT / folder).rglob("*.md"))]
    names = (page.relative_to(ROOT).as_posix() for page in found)
    return [name for name in names if "/." not in name and not name.startswith("benchmarks/results/")]


@pytest.mark.checkout
@pytest.mark.parametrize(
    ("pages", "budget"), [(all_pages, 58_000), (THREE_USES.copy, 16_000)], ids=["all pages", "the three uses"]
)
def test_the_words_stay_within_their_budget(pages, budget):
    words = {name: len((ROOT / name).read_text(encoding="utf-8").split()) for name in pages()}
    longest = sorted(words.items(), key=lambda item: -item[1])
    assert sum(words.values()) <= budget, "\n".join(f"{count:6} {name}" for name, count in longest)
