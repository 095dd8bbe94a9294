"""Print as JSON the flags of commands of the current directory, and of their subcommands. Hidden flags count too.

Standard input has the commands ("MODULE WORD...") as JSON, each with the flags that it had before, if any. A
`FLAG=CHOICE` among them is tried, since a flag may check its value without a list of choices. Each command is run
with --help, up to where it parses its arguments.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import runpy
import sys
import warnings
from pathlib import Path


class HelpAsked(BaseException):
    """The parser, in `args[0]`, that would print its help."""


def _hand_over(parser: argparse.ArgumentParser, file: object = None) -> None:
    raise HelpAsked(parser)


def actions_of(command: str) -> list[argparse.Action] | None:
    """None if there is no such command; an empty list if it has no parser."""
    module, *words = command.split()
    path = Path(*module.split("."))
    if not (path / "__main__.py").is_file():  # looked up here: an editable install would find another checkout's
        if not path.with_suffix(".py").is_file():
            return None
        if "argparse" not in path.with_suffix(".py").read_text():
            return []  # a demonstration, which would run
    exists = False
    for flags in (["--help"], ["--unknown", "--help"]):  # a flag in the first place may select a default subcommand
        sys.argv = [module, *words, *flags]
        try:
            with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
                runpy.run_module(module, run_name="__main__")
            exists = True
        except HelpAsked as asked:
            return list(asked.args[0]._actions)
        except SystemExit as stop:
            exists = exists or not stop.code
    return [] if exists else None


def _choices(action: argparse.Action, before: list[str]) -> list[str]:
    names = [f"{flag}=" for flag in action.option_strings] or ["="]
    if action.choices is not None:
        return [f"{name}{one}" for name in names for one in action.choices]
    return [one for one in before if one.startswith(tuple(names)) and _takes(action, one.partition("=")[2])]


def _takes(action: argparse.Action, value: str) -> bool:
    try:
        (action.type or str)(value)
    except (argparse.ArgumentTypeError, ValueError):
        return False
    return True


def main(before: dict[str, list[str]]) -> None:
    waiting = list(before)
    sys.path.insert(0, str(Path.cwd()))
    warnings.simplefilter("ignore")
    argparse.ArgumentParser.print_help = _hand_over
    found: dict[str, list[str]] = {}
    while waiting:
        command = waiting.pop()
        actions = None if command in found else actions_of(command)
        if actions is None:
            continue
        found[command] = [flag for action in actions for flag in action.option_strings]
        for action in actions:
            if isinstance(action, argparse._SubParsersAction):
                waiting += [f"{command} {word}" for word in action.choices]
            else:
                found[command] += _choices(action, before.get(command, []))
    print(json.dumps(found))


if __name__ == "__main__":
    main(json.load(sys.stdin))
