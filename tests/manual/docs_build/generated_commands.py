"""The blocks of docs/reference/command-lines.md, from the parsers of the four commands.

The layout of argparse depends on the Python version and the terminal, so this module reads only the declarations.
"""

import argparse
import os
import re
import textwrap
from functools import partial
from importlib import import_module
from unittest.mock import patch

SHARED_GROUP = "connection"
"""The group of options that many subcommands of `pyraft` have. The page lists it once."""

MACHINE_DEFAULTS = {"jobs", "max_clients"}
"""The options whose default may depend on the CPU count or the limit on open files. The page omits the number."""

_CODE = re.compile(
    r"`[^`]+`|(?<![\w-])--[a-z][\w*-]*|\$?\b[A-Z]+_[A-Z_*]+|\$[A-Z]+|https?://[^\s)]*[^\s).,;]|<[^<>\s]+>"
)


class _Parsing(BaseException):
    """Stops a command before it does anything. `args[0]` is its parser."""


def _stop(parser, *_, **__):
    raise _Parsing(parser)


def parser_of(package, *words):
    """Run a command until it would print its help, and return the parser."""
    main = import_module(f"{package}.__main__").main
    # Some defaults come from the environment, such as that of `shardkv ctl --servers`.
    environ = {name: text for name, text in os.environ.items() if not name.startswith(("SHARDKV_", "RAFTEXAMPLE_"))}
    with patch.object(argparse.ArgumentParser, "print_help", _stop), patch.dict(os.environ, environ, clear=True):
        try:
            main([*words, "--help"])
        except _Parsing as stopped:
            return stopped.args[0]
    raise ValueError(f"{package} {' '.join(words)} has no parser")


def _wrapped(text, indent="", width=120):
    return textwrap.fill(text, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def _inline(text):
    return _CODE.sub(lambda found: f"`{found[0].strip('`')}`", " ".join(text.split()))


def _paragraphs(parser, text):
    if not text:
        return []
    if parser.formatter_class is not argparse.HelpFormatter and "\n " in text:
        return [f"```text\n{textwrap.dedent(text).strip()}\n```"]
    return [_wrapped(_inline(part)) for part in text.strip().split("\n\n")]


def _values(action):
    name = action.dest.upper()
    if action.choices is not None and action.nargs != argparse.PARSER:
        name = "{" + ",".join(sorted(map(str, action.choices))) + "}"
    name = action.metavar or name
    if isinstance(name, tuple):
        return " ".join(name)
    if isinstance(action.nargs, int):
        return " ".join([name] * action.nargs)
    return {None: name, "?": f"[{name}]", "*": f"[{name} ...]"}.get(action.nargs, f"{name} ...")


def _spelling(action):
    return f"{', '.join(action.option_strings)} {_values(action)}".strip()


def _item(action):
    text = _inline((action.help or "") % vars(action))
    is_number = type(action.default) in (int, float)
    if action.dest in MACHINE_DEFAULTS:
        if "%(default)" in (action.help or "") or not is_number:
            text = re.sub(r" \(default: \d+\)$", "", text)
    elif is_number and action.default and "default" not in text and not text.endswith(")"):
        text = f"{text} (default: {action.default})".strip()
    return _wrapped(f"- `{_spelling(action)}`" + (f": {text}" if text else ""), "  ")


def _visible(actions):
    return [one for one in actions if one.help != argparse.SUPPRESS and "--help" not in one.option_strings]


def _usage(name, parser):
    actions = _visible(parser._actions)
    options = [one for one in actions if one.option_strings]
    words = [name, *(["[OPTIONS]"] if any(not one.required for one in options) else [])]
    words += [_spelling(one) for one in options if one.required]
    words += [_values(one) for one in actions if not one.option_strings]
    return f"```text\n{_wrapped(' '.join(words), '    ', 88)}\n```"


def _subcommands(parser):
    """Yield the names, the parser and the summary of each subcommand."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            summaries = {one.dest: one.help for one in action._choices_actions}
            for child in dict.fromkeys(action.choices.values()):
                names = [name for name, one in action.choices.items() if one is child]
                yield names, child, summaries.get(names[0]) or ""


def _section(name, parser, summary="", aliases=()):
    """Yield the paragraphs about a command and its subcommands."""
    yield f"{'#' * (name.count(' ') + 2)} {name}"
    about = parser.description or (summary and f"{summary}.")
    about = re.sub(r"^`.*?`: ", "", about)  # a module's docstring begins with the command
    yield from _paragraphs(parser, about[:1].upper() + about[1:])
    yield _usage(name, parser)
    if aliases:
        yield f"You can also write this subcommand as {' or '.join(f'`{one}`' for one in aliases)}."
    shared = _shared_group(parser)
    positionals, options, *groups = parser._action_groups
    yield _items([*positionals._group_actions, *options._group_actions])
    for group in groups:
        if group is not shared:
            yield f"**{group.title[0].upper()}{group.title[1:]}**"
            yield from _paragraphs(parser, group.description)
            yield _items(group._group_actions)
    if shared:
        yield "The [connection options and exit codes](#connection-options-and-exit-codes) apply to this command."
    else:
        yield from _paragraphs(parser, parser.epilog)
    yield from _children(name, parser)


def _items(actions):
    return "\n".join(_item(one) for one in _visible(actions) if one.help or one.option_strings)


def _shared_group(parser):
    groups = parser._action_groups if parser.prog.startswith("pyraft ") else []
    return next((group for group in groups if group.title == SHARED_GROUP), None)


def _children(name, parser):
    for (word, *aliases), child, summary in _subcommands(parser):
        yield from _section(f"{name} {word}", child, summary, aliases)


def connection():
    parser = parser_of("pyraft", "status")
    return "\n\n".join([_items(_shared_group(parser)._group_actions), *_paragraphs(parser, parser.epilog)])


def library_command(name):
    return "\n\n".join(filter(None, _children(name, parser_of(name))))


def store_command(name, words):
    """The stores choose their subcommand without argparse, so each of `words` has its own parser."""
    parts = [part for word in words for part in _section(f"{name} {word}", parser_of(f"examples.{name}", word))]
    return "\n\n".join(filter(None, parts))


BLOCKS = {
    "connection": connection,
    "pyraft": partial(library_command, "pyraft"),
    "rafttest": partial(library_command, "rafttest"),
    "raftexample": partial(store_command, "raftexample", import_module("examples.raftexample.__main__")._COMMANDS),
    "shardkv": partial(
        store_command, "shardkv", ["serve", "local", "ctl", "backup", "verify", "restore", "chaos", "load", "fill"]
    ),
}
