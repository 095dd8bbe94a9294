"""Runs the manual's programs, or parts of them, with the names and edits that a test needs."""

import ast
import inspect
from types import ModuleType

import msgspec
from code_blocks import blocks_in, code_of, patched

from pyraft.service import Held, Node, Transaction

COMMANDS = "docs/service/commands.md"
FASTAPI = "docs/service/guide.md"


def load(code, *edits, **names):
    """Return a module with these global names that has run the code, after replacing each pair of texts in it."""
    for old, new in edits:
        assert code.count(old) == 1
        code = code.replace(old, new)
    module = ModuleType("printed")
    vars(module).update(names)
    exec(code, vars(module))
    return module


def part_of(code, kind, name=""):
    """Return the code of the one statement of a kind, or of the function with a name."""
    [part] = (one for one in ast.walk(ast.parse(code)) if isinstance(one, kind) and getattr(one, "name", "") == name)
    return ast.unparse(part)


def example_of(method):
    return blocks_in(inspect.cleandoc(method.__doc__.partition("Example:")[2]))[0].code


def function_in(code, name):
    """Return the syntax tree of one function of a printed program."""
    [function] = (node for node in ast.parse(code).body if getattr(node, "name", "") == name)
    return function


def define(function, **names):
    """Return the function of a syntax tree, with these global names."""
    names |= {"Held": Held, "Node": Node, "Transaction": Transaction}
    exec(ast.unparse(function), names)
    return names[function.name]


def shop(version, *edits):
    code = code_of(COMMANDS, "shop.py")
    if version == 2:
        code = patched(code, code_of(COMMANDS, "shop.py (changes)"))
    return load(code, *edits, msgspec=msgspec)
