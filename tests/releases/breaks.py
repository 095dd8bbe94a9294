"""What today's code breaks on purpose in programs of the newest release.

The changelog needs an upgrade step for each row. A row that breaks nothing fails, so a release empties these lists.
"""

from typing import NamedTuple

API: dict[str, str] = {}
"""The place and the kind of each break that `api.py` finds, as it prints them."""


class UpgradeStep(NamedTuple):
    """A program of the release that fails at once, and works once `old` is replaced by `new`.

    All tests of the manual run the program with the replacement, and one runs it without.
    """

    page: str
    """A page of the release's manual, or one of its files to copy, such as `examples/grpc_node.py`."""
    old: str
    new: str
    message: str
    """A part of what the program prints as it fails."""
    command: str = ""
    """The shell command that fails, in a folder with the files that the page shows, or with the file at its own path.
    Without it, the page's first row of `manual_programs.PROGRAMS` that has `old` is run.
    """


UPGRADE_STEPS: list[UpgradeStep] = []
