"""Loads the versions of a program from files, as a deploy would."""

import sys
import types
from itertools import count


def edited(text, edits):
    """Return `text` with each edit, which has the form `old => new`."""
    for old, new in (edit.split(" => ") for edit in edits):
        assert text.count(old) == 1, old
        text = text.replace(old, new)
    return text


def before_and_after(text, edits):
    """Return both versions of `text`. An edit that begins with `<` is in the first one already."""
    before = edited(text, [edit[1:] for edit in edits if edit.startswith("<")])
    return before, edited(before, [edit for edit in edits if not edit.startswith("<")])


def loader(tmp_path, monkeypatch):
    """Return a function that makes a module of a text. Use it as a fixture."""
    numbers = count()

    def load(text, *, has_source=True):
        module = types.ModuleType(f"version_{next(numbers)}")
        module.__file__ = str(path := tmp_path / f"{module.__name__}.py")
        if has_source:
            path.write_text(text)
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(text, path, "exec"), vars(module))
        return module

    return load
