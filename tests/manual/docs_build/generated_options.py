"""The blocks of docs/reference/options.md, from the fields and their docstrings."""

import ast
import inspect
from dataclasses import MISSING
from enum import Enum
from functools import partial
from itertools import pairwise

from pyraft import Config
from pyraft.host import GroupOptions, HostOptions


def _documented(cls):
    """Yield each field of the class with its docstring, which Python discards."""
    (definition,) = ast.parse(inspect.getsource(cls)).body
    for field, text in pairwise(definition.body):
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr):
            yield field, inspect.cleandoc(text.value.value)


def _has_default(cls, field):
    declared = cls.__dataclass_fields__[field.target.id]
    return declared.default is not MISSING or declared.default_factory is not MISSING


def _default(cls, field):
    """Return the default's value, or the expression that makes a new one for each object."""
    for keyword in getattr(field.value, "keywords", ()):
        if keyword.arg == "default_factory":
            factory = keyword.value
            return ast.unparse(factory.body) if isinstance(factory, ast.Lambda) else f"{ast.unparse(factory)}()"
    value = cls.__dataclass_fields__[field.target.id].default
    if isinstance(value, Enum):
        return f"{type(value).__name__}.{value.name}"
    return f"{value:_}" if type(value) is int else repr(value)


def _is_correction(cls, name):
    """A correction is a switch that is on, and that `Config.reference_defaults` always turns off."""
    return (
        cls is Config
        and cls.__dataclass_fields__[name].default is True
        and name not in inspect.signature(Config.reference_defaults).parameters
    )


def options(cls, *, corrections=False):
    sections = []
    for field, text in _documented(cls):
        if _is_correction(cls, field.target.id) != corrections:
            continue
        default = f"Default: `{_default(cls, field)}`." if _has_default(cls, field) else "Required."
        name = f"{cls.__name__}.{field.target.id}"
        sections.append(f"### `{name}`\n\nType: `{ast.unparse(field.annotation)}`. {default}\n\n{text}")
    return "\n\n".join(sections)


BLOCKS = {
    **{cls.__name__: partial(options, cls) for cls in (Config, HostOptions, GroupOptions)},
    "corrections": partial(options, Config, corrections=True),
}
