"""The blocks of docs/reference/options.md and `InvalidReason` in core.md, from the fields and their docstrings."""

import ast
import inspect
from functools import partial
from itertools import pairwise

from pyraft import Config, InvalidReason
from pyraft.host import GroupOptions, HostOptions


def _documented(cls):
    """Yield each assignment in the class with its docstring, which Python discards."""
    (definition,) = ast.parse(inspect.getsource(cls)).body
    for field, text in pairwise(definition.body):
        if isinstance(field, ast.AnnAssign | ast.Assign) and isinstance(text, ast.Expr):
            yield field, inspect.cleandoc(text.value.value)


def _default(cls, field):
    """Return the default as the source spells it, or its value if the source names a constant."""
    if isinstance(field.value, ast.Name):
        return repr(inspect.signature(cls).parameters[field.target.id].default)
    if isinstance(field.value, ast.Call) and ast.unparse(field.value.func) == "field":
        given = {one.arg: ast.unparse(one.value) for one in field.value.keywords}
        return given.get("default") or f"{given['default_factory']}()"
    return ast.unparse(field.value)


def options(cls):
    sections = []
    for field, text in _documented(cls):
        default = f"Default: `{_default(cls, field)}`." if field.value else "Required."
        name = f"{cls.__name__}.{field.target.id}"
        sections.append(f"### `{name}`\n\nType: `{ast.unparse(field.annotation)}`. {default}\n\n{text}")
    return "\n\n".join(sections)


def reasons():
    items = (f"- `{field.targets[0].id}`: {text}" for field, text in _documented(InvalidReason))
    return "\n".join(item.replace("\n", "\n  ") for item in items)


BLOCKS = {
    "docs/reference/options.md": {cls.__name__: partial(options, cls) for cls in (Config, HostOptions, GroupOptions)},
    "docs/reference/core.md": {"reasons": reasons},
}
