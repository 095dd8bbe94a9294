"""The manual's commands can be pasted into zsh, the shell of a Mac.

At its prompt, zsh takes a comment for arguments. Unlike bash, it also refuses a pattern that matches no file.
"""

import re

import pytest
from code_blocks import ROOT
from markdown_it import MarkdownIt

FOLDERS = ("docs", "examples", "benchmarks", "tests")
PAGES = sorted([*ROOT.glob("*.md"), *(page for name in FOLDERS for page in (ROOT / name).rglob("*.md"))])
SHELLS = ("", "sh", "bash", "zsh", "shell")
SAVED_SCRIPT = re.compile(r'title="[^"]+\.sh"')
TYPED = re.compile(r"^\$ ((?:.*\\\n)*.*)", re.MULTILINE)
QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
MISREAD = re.compile(r"(?<!\S)#.*|\S*(?:\S\[|[^\s$]\?)\S*")
"""A comment, or a word with a bracket or a question mark, such as an extra or a URL with a query."""


def commands_to_paste(text):
    for token in MarkdownIt().parse(text):
        language = token.info.partition(" ")[0]
        if language == "console":
            yield from TYPED.findall(token.content)
        elif token.type in ("fence", "code_block") and language in SHELLS and not SAVED_SCRIPT.search(token.info):
            yield token.content


def misread_by_zsh(text):
    return [found for commands in commands_to_paste(text) for found in MISREAD.findall(QUOTED.sub("_", commands))]


def test_no_shell_block_in_the_docs_has_a_comment_or_an_unquoted_glob():
    pages = [page for page in PAGES if ".build" not in page.parts]  # The benchmarks download their peers to there.
    found = {str(page.relative_to(ROOT)): misread_by_zsh(page.read_text(encoding="utf-8")) for page in pages}
    assert "README.md" in found
    assert {page: words for page, words in found.items() if words} == {}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("```sh\nmake demo  # a minute\n```", ["# a minute"]),
        ('```bash title="Install"\n# First:\nls\n```', ["# First:"]),
        ("    ls  # indented", ["# indented"]),
        ("```console\n$ ls \\\n  -l # long\n# output?\n```", ["# long"]),
        ("```sh\npip install .[examples]\ncurl host/key?stale\n```", [".[examples]", "host/key?stale"]),
        ("```sh\npip install '.[examples]'\ncurl \"host/key?a # b\"\n[ $? = 0 ]\n```", []),
        ('```sh title="node.sh"\n# Usage: sh node.sh\n```', []),
        ("```python\n# A comment.\n```", []),
    ],
)
def test_docs_check_for_zsh_flags_only_comments_and_unquoted_globs_in_shell_commands(text, expected):
    assert misread_by_zsh(text) == expected
