"""The list of docs/reference/exceptions.md: every exception of the library that has a public import path."""

import inspect
import re
import runpy
import textwrap
from pathlib import Path

_SECTION = re.compile(r"^([A-Z]\w+):\n((?:(?:    .*)?(?:\n|\Z))+)", re.MULTILINE)


def _paths():
    """Return the import paths of each exception, in the order of docs/api/index.md."""
    public_things = runpy.run_path(str(Path(__file__).parents[2] / "project" / "builds" / "public_api.py"))[
        "public_things"
    ]
    paths = {}
    for path, thing in public_things().items():
        if inspect.isclass(thing) and issubclass(thing, BaseException) and not path.startswith("examples."):
            paths.setdefault(thing, []).append(path)
    return paths


def _section(found):
    """Turn a section of a Google-style docstring into Markdown. Examples stay on the API pages."""
    if found[1].startswith("Example"):
        return ""
    items = re.sub(r"^(\*?\w+)(?: \(.*?\))?:", r"- `\1`:", textwrap.dedent(found[2]), flags=re.MULTILINE)
    return f"{found[1]}:\n\n{items}"


def _entry(cls, paths):
    def link(base):
        anchor = paths[base][0].replace(".", "").lower() if base in paths else ""
        return f"[`{base.__name__}`](#{anchor})" if anchor else f"`{base.__name__}`"

    first, *others = paths[cls]
    if not cls.__doc__:
        raise ValueError(f"{first} has no docstring")
    text = _SECTION.sub(_section, inspect.cleandoc(cls.__doc__)).strip()
    facts = f"It is a subclass of {' and '.join(map(link, cls.__bases__))}."
    if modules := [f"`{path.rpartition('.')[0]}`" for path in others]:
        facts += f"\nYou can also import it from {' or '.join(modules)}."
    return f"### `{first}`\n\n{text}\n\n{facts}"


def exceptions():
    paths = _paths()
    modules = {}
    for cls, (first, *_) in paths.items():
        modules.setdefault(first.rpartition(".")[0], []).append(_entry(cls, paths))
    return "\n\n".join(part for module, entries in modules.items() for part in [f"## {module}", *sorted(entries)])


BLOCKS = {"exceptions": exceptions}
