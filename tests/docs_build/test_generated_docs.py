"""The generated blocks of the manual say what the code declares."""

import dataclasses
import shutil

import generate_docs
import pytest
from generate_docs import COMMAND, ROOT, filled, outdated

from pyraft import Config
from pyraft.host import GroupOptions, HostOptions


def test_the_generated_pages_are_up_to_date():
    stale = [str(path.relative_to(ROOT)) for path in outdated()]
    assert not stale, f"{', '.join(stale)}: out of date; run `make generate` or `{COMMAND}`"


@pytest.mark.slow
def test_hand_edit_of_generated_text_is_detected_and_undone_by_regenerating(tmp_path):
    shutil.copytree(ROOT / "docs", tmp_path / "docs", ignore=shutil.ignore_patterns("images"))
    generate_docs.main(tmp_path)
    page = tmp_path / "docs" / "contributing" / "invariants.md"
    right = page.read_text()
    page.write_text(right.replace("at most one leader", "two leaders"))
    assert list(outdated(tmp_path)) == [page]
    generate_docs.main(tmp_path)
    assert page.read_text() == right


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("nothing\n", r"marks the blocks \[\]"),
        ("<!-- generated: b -->\n<!-- end: b -->\n", r"marks the blocks \['b'\]"),
        ("<!-- generated: a -->\n<!-- end: a -->\n" * 2, r"marks the blocks \['a', 'a'\]"),
        ("<!-- generated: a -->\nthe rest of the page\n", "lacks the line <!-- end: a -->"),
    ],
)
def test_missing_unknown_repeated_or_unclosed_block_markers_are_refused(text, complaint):
    with pytest.raises(ValueError, match=complaint):
        filled("page.md", text, {"a": lambda: "new"})


@pytest.mark.parametrize("cls", [Config, HostOptions, GroupOptions])
def test_every_option_is_in_the_manual(cls):
    """docs/reference/options.md is generated from the docstrings of the option classes' fields. A field without a
    docstring would silently be missing from that page.
    """
    page = (ROOT / "docs/reference/options.md").read_text()
    names = [field.name for field in dataclasses.fields(cls) if field.init]
    assert [name for name in names if f"### `{cls.__name__}.{name}`" not in page] == []
