"""The site gets every generated block, and git has the text of few."""

import dataclasses

import pytest
from generate_docs import BEGIN, COMMITTED, ROOT, declared, emptied, filled

from pyraft import Config
from pyraft.host import GroupOptions, HostOptions

pytestmark = pytest.mark.slow


def test_each_generated_block_is_marked_once_and_filled_with_text():
    pages = [path.read_text() for path in (ROOT / "docs").rglob("*.md")]
    assert sorted(name for page in pages for name in BEGIN.findall(page)) == sorted(declared())
    site = "\n".join(map(filled, pages))
    assert [name for name, make in declared().items() if not make().strip() or make().strip() not in site] == []


def test_only_the_committed_pages_have_generated_text_and_it_is_current():
    for path in (ROOT / "docs").rglob("*.md"):
        text = path.read_text()
        expected = filled(emptied(text)) if path in COMMITTED else emptied(text)
        assert text == expected, "run tests/manual/docs_build/generate_docs.py"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("<!-- generated: unknown -->\n<!-- end: unknown -->\n", "declares the block unknown"),
        ("<!-- generated: metrics -->\nthe rest of the page\n", "must be <!-- end: metrics -->"),
        ("<!-- generated: metrics -->\nwritten by hand\n<!-- end: metrics -->\n", "must be <!-- end: metrics -->"),
    ],
)
def test_a_block_that_is_unknown_unclosed_or_written_by_hand_is_refused(text, complaint):
    with pytest.raises(ValueError, match=complaint):
        filled(text)


@pytest.mark.parametrize("cls", [Config, HostOptions, GroupOptions])
def test_every_option_is_in_the_manual(cls):
    """The page comes from the docstrings of the fields, so a field without one would silently be missing."""
    page = filled((ROOT / "docs/reference/options.md").read_text())
    names = [field.name for field in dataclasses.fields(cls) if field.init]
    assert [name for name in names if f"### `{cls.__name__}.{name}`" not in page] == []
