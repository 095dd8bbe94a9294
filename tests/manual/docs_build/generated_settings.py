"""The variables of docs/reference/settings.md, from the fields of `Settings` and their docstrings."""

import ast
import inspect
from dataclasses import fields
from itertools import pairwise

from pyraft.service import Settings
from pyraft.service.config.credentials import VARIABLES
from pyraft.service.config.settings import _READERS


def _docstrings():
    """Python discards the docstrings of fields, so read them from the module, wherever it is installed."""
    (cls,) = ast.parse(inspect.getsource(Settings)).body
    return {
        field.target.id: inspect.cleandoc(text.value.value)
        for field, text in pairwise(cls.body)
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def _default(value):
    """A docstring explains an empty default itself."""
    if isinstance(value, bool):
        value = "yes" if value else "no"
    return f"\n\nDefault: `{value}`." if isinstance(value, int | float | str) and value != "" else ""


def variables():
    texts = _docstrings()
    if missing := [name for name in VARIABLES if f"`PYRAFT_{name}`" not in texts["tls"]]:
        raise ValueError(f"the docstring of Settings.tls does not name {missing}")
    defaults = {field.name: _default(field.default) for field in fields(Settings)}
    sections = [f"### `PYRAFT_{name}`\n\n{texts[name.lower()]}{defaults[name.lower()]}" for name in _READERS]
    return "\n\n".join([*sections, f"### `PYRAFT_SECRET` and `PYRAFT_TLS_*`\n\n{texts['tls']}"])


BLOCKS = {"settings": variables}
