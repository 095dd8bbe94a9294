"""Programs as people write them, drawn as source text, and a comparison of values that shares no code with ours."""

import dataclasses
import sys
from datetime import datetime
from decimal import Decimal
from itertools import count
from types import ModuleType

import attrs
import msgspec
from hypothesis import strategies as st

HEAD = """
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from functools import cached_property
from typing import *
from uuid import UUID
import attrs, msgspec
from pyraft.service import State, command, query
class Colour(Enum):
    RED = "red"
class Size(IntEnum):
    BIG = 2
class Word(StrEnum):
    YES = "yes"
def changed(value, **attributes):
    for name, one in attributes.items():
        setattr(value, name, one)
    return value
"""

SCALARS = {
    "int": ["0", "7", "-2**63", "Size.BIG", "True", "2**70"],
    "float": ["0.5", "3", "-0.0", "float('nan')", "float('inf')", "1e300", "2**53 + 1"],
    "str": ["''", "'tea'", "'ü'", "Word.YES"],
    "bytes": ["b'x'", "b''", "bytearray(b'x')"],
    "bool": ["True", "False"],
    "Decimal": ["Decimal('1.50')", "0", "Decimal('3.00')", "Decimal('nan')", "Decimal('1e999999')", "0.5"],
    "datetime": [
        "datetime(2020, 1, 2, tzinfo=UTC)",
        "datetime(2020, 1, 2)",
        "datetime(2020, 1, 2, tzinfo=timezone(timedelta(hours=2)))",
    ],
    "date": ["date(2020, 1, 2)"],
    "UUID": ["UUID(int=5)"],
    "Colour": ["Colour.RED", "'red'"],
    "Size": ["Size.BIG", "2"],
    "Literal['a', 'b']": ["'a'", "'b'"],
    "int | str | None": ["1", "'a'", "None"],
}
RECORDS = {
    "dataclass": ("@dataclass\nclass {name}{base}:", "__post_init__"),
    "slots": ("@dataclass(slots=True)\nclass {name}{base}:", "__post_init__"),
    "no eq": ("@dataclass(eq=False)\nclass {name}{base}:", "__post_init__"),
    "attrs": ("@attrs.define\nclass {name}{base}:", "__attrs_post_init__"),
    "struct": ("class {name}{base}:", "__post_init__"),
}


class Writer:
    """Writes classes, and returns types as an annotation and a function that draws an expression of it."""

    def __init__(self, draw):
        self.draw = draw
        self.text = HEAD
        self.numbers = count()

    def choose(self, *choices):
        return self.draw(st.sampled_from(choices))

    def type(self, depth):
        kinds = [self.scalar, self.scalar, self.anything]
        if depth:
            kinds += [
                self.list,
                self.dict,
                self.tuple,
                self.optional,
                self.alias,
                self.record,
                self.record,
                self.rows,
                self.tagged,
            ]
        return self.choose(*kinds)(depth - 1)

    def scalar(self, _):
        name = self.choose(*SCALARS)
        return name, lambda: self.choose(SCALARS[name][0], *SCALARS[name])

    def anything(self, depth):
        return "Any", self.choose(self.type(max(depth, 0))[1], lambda: "{'a': [1, None]}", lambda: "{1, 2}")

    def list(self, depth):
        inner, value = self.type(depth)
        forms = ["[{}, {}]", "[{}]", "[]", "({},)", "[{} for _ in range(600)] + [{}]"][: 5 if depth else 4]
        return f"list[{inner}]", lambda: self.choose(*forms).format(value(), value())

    def dict(self, depth):
        inner, value = self.type(depth)
        forms = ["{{2: {}, 1: {}}}", "{{}}", "Counter({{1: {}}})", "OrderedDict({{1: {}}})", "defaultdict(int)"]
        forms += ["{{n: {} for n in range(600)}} | {{-1: {}}}"] * bool(depth)
        return f"dict[int, {inner}]", lambda: self.choose(forms[0], *forms).format(value(), value())

    def tuple(self, depth):
        inner, value = self.type(depth)
        name = f"Pair{next(self.numbers)}"
        self.text += f"class {name}(NamedTuple):\n    first: {inner}\n    second: int\n"
        return self.choose(
            f"tuple[{inner}, int]", name
        ), lambda: f"{self.choose('tuple', name + '._make')}([{value()}, 1])"

    def optional(self, depth):
        inner, value = self.type(depth)
        return f"Optional[{inner}]", lambda: self.choose(value(), "None")

    def alias(self, depth):
        inner, value = self.type(depth)
        name = f"Alias{next(self.numbers)}"
        forms = ["{name} = {inner}", "{name} = NewType('{name}', {inner})", "{name} = Annotated[{inner}, 'note']"]
        forms += ["type {name} = {inner}"] * (sys.version_info >= (3, 12))
        self.text += self.choose(*forms).format(name=name, inner=inner) + "\n"
        return name, value

    def tagged(self, depth):
        inner, value = self.type(depth)
        one, two = (f"Event{next(self.numbers)}" for _ in range(2))
        options = self.choose("", ", array_like=True", ", rename='upper'", ", omit_defaults=True")
        self.text += f"class {one}(msgspec.Struct, tag=True{options}):\n    what: {inner}\nclass {two}({one}): pass\n"
        return self.choose(f"{one} | {two}", one), lambda: f"{self.choose(one, two)}({value()})"

    def record(self, depth):
        name, forms, value = self.record_class(depth)
        return name, lambda: self.choose(forms[0], *forms).format(value())

    def rows(self, _):
        """Records of one class, of which one at any place may differ from the others, as by a further attribute."""
        name, forms, value = self.record_class(0)

        def draw():
            rows, what = [forms[0]] * 3, value()
            rows[self.choose(2, 1, 0)] = self.choose(*reversed(forms))
            return f"[{', '.join(row.format(what) for row in rows)}]"

        return f"list[{name}]", draw

    def record_class(self, depth):
        """Return its name, the ways to make one from a value, and a function that draws that value."""
        (inner, value), name = self.type(depth), f"Row{next(self.numbers)}"
        style = self.choose(*RECORDS)
        head, hook = RECORDS[style]
        body = self.choose("pass", "self.left = self.seats", "assert self.seats", "self.left += 1", "self.memo = []")
        if "memo" in body and style not in ("dataclass", "no eq"):
            body = "pass"
        self.text += head.format(name=name, base="(msgspec.Struct)" if style == "struct" else "")
        self.text += f"\n    what: {inner}\n    seats: int = 3\n    left: int = 0\n    def {hook}(self): {body}\n"
        self.text += "    @cached_property\n    def size(self): return 1\n" * (style == "dataclass")
        more = self.choose("pass", "reason: str = 'none'")
        self.text += head.format(name=f"{name}Child", base=f"({name})") + f"\n    {more}\n"
        forms = [f"{name}({{}})", f"{name}({{}}, 5)", f"changed({name}({{}}), left=1)", f"{name}Child({{}})"]
        forms += [f"changed({name}({{}}), memo=[1])"] * (style in ("dataclass", "no eq"))
        forms += [f"(lambda row: row.size and row)({name}({{}}))"] * (style == "dataclass")
        return name, forms, value


@st.composite
def programs(draw):
    """The text of a module with the state `Desk` and the function `make`, which returns a value for its field."""
    writer = Writer(draw)
    annotation, value = writer.type(3)
    expression = value()
    if draw(st.booleans()):
        field, store = f"{annotation} = None" if annotation == "Any" else f"Optional[{annotation}] = None", "{}"
    else:
        field, store = f"list[{annotation}] = []", writer.choose("[{}]", "[{0}] + [{0} for _ in range(520)]")
        store = "[{}]" if "range" in expression else store
    return f"""{writer.text}
def make(): return {expression}
class Desk(State):
    count: int = 0
    kept: {field}
    @command
    def store(self) -> None:
        self.kept = {store.format("make()")}
    @command
    def take(self, given: {annotation}) -> None:
        self.count += 1
    @query
    def give(self) -> {annotation}:
        return make()
"""


def load(text):
    module = sys.modules["drawn"] = ModuleType("drawn")
    exec(text, vars(module))
    return module


def is_same(one, other, is_exact=False):
    """Return True if no command could tell the two apart, but by the type of a whole number or by a time zone.

    With `is_exact`, as for a snapshot, neither may a time zone change, nor a whole number become a Decimal.
    """
    numbers = (int, float, Decimal)
    if is_exact and type(other) is Decimal and type(one) is not Decimal:
        return False
    if type(one) in numbers and type(other) in numbers:
        if one != one or other != other:  # noqa: PLR0124
            return one != one and other != other  # noqa: PLR0124
        return one == other and (type(one) is type(other) or one == int(one))
    if type(one) is not type(other):
        return False
    if isinstance(one, dict):
        return is_same([*one.items()], [*other.items()], is_exact)
    if isinstance(one, list | tuple):
        return len(one) == len(other) and all(is_same(*pair, is_exact) for pair in zip(one, other, strict=True))
    if isinstance(one, msgspec.Struct) or dataclasses.is_dataclass(one) or attrs.has(type(one)):
        names = ("what", "seats", "left", "reason", "memo", "count", "kept")
        return all(is_same(getattr(one, name, None), getattr(other, name, None), is_exact) for name in names)
    if is_exact and isinstance(one, datetime) and one.utcoffset() != other.utcoffset():
        return False
    return one == other
