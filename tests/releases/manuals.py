"""The code in the manual of the newest release, and a reader who types it into an empty folder."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import breaks
from code_blocks import blocks_in, patched
from released_code import NEWEST, ROOT, source_of

from pyraft.processes import free_ports

SECONDS = 120
RUNNER = Path(__file__).parent / "programs" / "awaiting.py"

_TENS = ("710", "720", "800", "802", "810", "820", "900", "902", "912", "922")
"""The ports of the manual, without their last digit, which is often computed from a node's id."""
_PORT = re.compile(rf"\b(?:{'|'.join(_TENS)}|910)(?=\d\b|\{{)")


def text_of(page):
    """Return the text of a page or a file, with the upgrade steps that breaks.py has for it."""
    text = (source_of(NEWEST) / page).read_text()
    for step in (step for step in breaks.UPGRADE_STEPS if step.page == page):
        assert step.old in text, step
        text = text.replace(step.old, step.new)
    return text


def fences_of(page, *languages):
    return blocks_in(text_of(page), *languages)


def blocks_used_by(page):
    """Return the blocks of other pages that a page names in lines `<!-- uses: PAGE TITLE -->`."""
    used = re.findall(r"^<!-- uses: (\S+) (\S+) -->$", text_of(page), re.MULTILINE)
    return [block for other, title in used for block in fences_of(f"docs/{other}") if block.title == title]


def commands_in(console):
    """Yield each command of a `console` block, with what it prints."""
    for step in re.split(r"^\$ ", console, flags=re.MULTILINE)[1:]:
        command, _, printed = step.partition("\n")
        yield command, printed


def all_pages():
    tree = source_of(NEWEST)
    return ["README.md", *(path.relative_to(tree).as_posix() for path in sorted((tree / "docs").rglob("*.md")))]


class Reader(ExitStack):
    """Runs Python in a folder outside the checkout, so it imports the pyraft that is installed."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        first = -(-free_ports(10 * len(_TENS) + 10)[0] // 10)
        self._tens = {tens: str(first + place) for place, tens in enumerate(_TENS)}
        self._tens["910"] = self._tens["802"]  # The guide's first node serves clients where a lone one does.
        self._environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        self._environment["CHECKOUT"] = str(ROOT)
        self._environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        for name, port in (("LISTEN", 9021), ("CLIENT_LISTEN", 8021), ("ADDRESSES", 8021)):  # in place of the defaults
            self._environment[f"PYRAFT_{name}"] = self.here(f"127.0.0.1:{port}")

    def here(self, text):
        """Return the text with this machine for every host, free ports, and no absolute path."""
        text = re.sub(r"\b10\.0\.0\.\d\b", "127.0.0.1", text).replace("/var/lib/app/", "")
        return _PORT.sub(lambda found: self._tens[found[0]], text)

    def save(self, name, text):
        (self.folder / name).write_text(self.here(text))

    def save_block(self, block):
        """Save a block as the file that its title names, add it to that file, or change the file as a `diff` says."""
        if block.language == "diff":
            path = self.folder / block.title.removesuffix(" (changes)")
            path.write_text(patched(path.read_text(), self.here(block.code)))
            return
        if block.title == "demo.py":  # Its Settings have no client port, so a node would refuse that variable.
            self._environment.pop("PYRAFT_CLIENT_LISTEN", None)
        with (self.folder / block.title).open("a" if block.is_continued else "w") as file:
            file.write("\n\n" * block.is_continued + self.here(block.code))

    def save_files(self, code):
        """Save the blocks of a `manual_programs.Code` under their titles."""
        for block in fences_of(code.page, "python"):
            if block.title in code.titles or not code.titles:
                self.save_block(block)

    def copy(self, path, to):
        """Copy a file or a folder of the release, with its upgrade steps."""
        tree, target = source_of(NEWEST), self.folder / to
        if (tree / path).is_dir():
            shutil.copytree(tree / path, target, ignore=shutil.ignore_patterns("__pycache__"))
        for file in (tree / path).rglob("*.py") if target.is_dir() else [tree / path]:
            (target / file.relative_to(tree / path)).write_text(text_of(file.relative_to(tree).as_posix()))

    def shell(self, command, seconds=SECONDS):
        """Run a command line, and return its `CompletedProcess`."""
        place = {"cwd": self.folder, "env": self._environment}
        line = ["bash", "-c", self.here(command)]
        return subprocess.run(line, **place, stdout=subprocess.PIPE, text=True, timeout=seconds, check=False)

    def expect_failure(self, command, message):
        """Run one command, which must soon fail with a message."""
        done = self.shell(f"exec {command} 2>&1", seconds=30)
        assert done.returncode != 0, f"$ {command} has not failed\n{done.stdout}"
        assert self.here(message) in done.stdout, f"$ {command} has failed in another way\n{done.stdout}"

    def start(self, *arguments):
        """Start Python; it is killed when the reader ends. What it logs goes to the test's own output."""
        command = [sys.executable, "-u", *map(str, arguments)]
        process = subprocess.Popen(command, cwd=self.folder, env=self._environment, stdout=subprocess.PIPE, text=True)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def run(self, *arguments):
        """Run Python to a good end, and return what it has printed."""
        process = self.start(*arguments)
        printed, _ = process.communicate(timeout=SECONDS)
        assert process.returncode == 0, printed
        return printed
