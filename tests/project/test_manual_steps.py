"""Follow the pages that are marked `<!-- tested by: test_manual_steps.py -->`, each in an empty directory.

A fenced block with `title="NAME"` is saved as that file, and one with `title="NAME (continued)"` is appended to it.
In a `console` block each line after `$ ` is run, and must print the lines below it; `...` stands for any text.
It must succeed, unless it ends with the comment `# fails`.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from code_blocks import blocks_of

DOCS = Path(__file__).parents[2] / "docs"
MARK = "<!-- tested by: test_manual_steps.py -->"
PAGES = [page for page in sorted(DOCS.rglob("*.md")) if MARK in page.read_text()]


def is_as_shown(output, expected):
    pattern = ".*".join(re.escape(part.strip()) for part in expected.split("..."))
    return re.fullmatch(pattern, output.strip(), re.DOTALL) is not None


def check_command(command, expected, directory):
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
    assert bool(done.returncode) == command.endswith("# fails"), report
    assert is_as_shown(done.stdout, expected), report


@pytest.mark.long
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_each_step_prints_what_the_page_shows(page, tmp_path):
    commands = 0
    for block in blocks_of(page):
        if block.title:
            file = tmp_path / block.title
            before = file.read_text() + "\n\n" if block.is_continued else ""
            file.write_text(before + block.code)
        elif block.language == "console":
            for step in re.split(r"^\$ ", block.code, flags=re.MULTILINE)[1:]:
                command, _, expected = step.partition("\n")
                check_command(command, expected, tmp_path)
                commands += 1
    assert commands
