"""Follow the pages that are marked `<!-- tested by: test_manual_steps.py -->`, each in an empty directory.

A fenced block with `title="NAME"` is saved as that file, and one with `title="NAME (continued)"` is appended to it.
A `diff` block with `title="NAME (changes)"` edits that file; a line ` ...` separates its hunks.
A line `<!-- uses: PAGE TITLE -->` first saves the block of that title from another page, whose path begins at docs/.
If PAGE is a Python file, all of it is saved.
In a `console` block each line after `$ ` is run, and must print the lines below it; `...` stands for any text.
It must succeed, unless a line `<!-- fails: COMMAND -->` above the block names it.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from code_blocks import blocks_in, code_of, patched

DOCS = Path(__file__).parents[2] / "docs"
MARK = "<!-- tested by: test_manual_steps.py -->"
PAGES = [page for page in sorted(DOCS.rglob("*.md")) if MARK in page.read_text()]


def is_as_shown(output, expected):
    pattern = ".*".join(re.escape(part.strip()) for part in expected.split("..."))
    return re.fullmatch(pattern, output.strip(), re.DOTALL) is not None


def check_command(command, expected, directory, must_fail=False):
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(
        ["bash", "-c", command],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    report = f"$ {command}\n{done.stdout}{done.stderr}"
    assert bool(done.returncode) == must_fail, report
    assert is_as_shown(done.stdout, expected), report


@pytest.mark.long
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_each_console_command_in_the_manual_prints_its_documented_output(page, tmp_path):
    text = page.read_text()
    for other_page, title in re.findall(r"^<!-- uses: (\S+) (\S+) -->$", text, flags=re.MULTILINE):
        source = DOCS / other_page
        (tmp_path / title).write_text(source.read_text() if source.suffix == ".py" else code_of(source, title))

    commands = 0
    for block in blocks_in(text):
        if block.title and block.language == "diff":
            file = tmp_path / block.title.removesuffix(" (changes)")
            file.write_text(patched(file.read_text(), block.code))
        elif block.title:
            file = tmp_path / block.title
            before = file.read_text() + "\n\n" if block.is_continued else ""
            file.write_text(before + block.code)
        elif block.language == "console":
            for step in re.split(r"^\$ ", block.code, flags=re.MULTILINE)[1:]:
                command, _, expected = step.partition("\n")
                check_command(command, expected, tmp_path, block.must_fail(command))
                commands += 1
    assert commands
