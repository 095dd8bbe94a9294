"""Classes in the syntax of newer Pythons: `type` aliases, type parameters, and annotations that are evaluated late."""

import sys
from types import ModuleType

import pytest

from pyraft.service import Service
from rafttest.service import run, start_cluster

HEAD = """
import dataclasses, msgspec
from typing import TYPE_CHECKING, Annotated, ClassVar
from pyraft.service import *
"""

needs_aliases = pytest.mark.skipif(sys.version_info < (3, 12), reason="needs Python 3.12")
needs_lazy_annotations = pytest.mark.skipif(sys.version_info < (3, 14), reason="needs Python 3.14")


@pytest.fixture
def define(monkeypatch):
    def define(text):
        module = ModuleType("program")
        monkeypatch.setitem(sys.modules, "program", module)
        exec(HEAD + text, vars(module))
        return module

    return define


def swap(program, value):
    """Return what comes back from the state of a node that has loaded it from a snapshot."""

    async def main():
        node = (await start_cluster(Service(program.Shop), 1, replay=False))[1]
        await node.call(program.Shop.swap, value)
        await node.run(node.node.group.snapshot())
        await node.restart()
        return await node.call(program.Shop.swap, None)

    return run(main())


ALIASES = """
type Many[T] = list[T]
type Count = Annotated[int, msgspec.Meta(ge=0)]
type Trees[T] = list[Tree[T]]
type Json = int | list[Json]
type Nested[T] = T | list[Nested[T]]
type Ping = list[Pong]
type Pong = dict[str, Ping]
type Unknown = list[Missing]
type Unordered[T] = set[T]

class Tree[T](msgspec.Struct):
    value: T
    below: "Trees[T]" = []

@dataclasses.dataclass
class Document:
    body: Json
"""
SHOP = """
class Shop(State):
    kept: {0} | None = None

    @command
    def swap(self, value: {1} | None) -> {2} | None:
        self.kept, value = value, self.kept
        return value
"""


@needs_aliases
@pytest.mark.parametrize(
    ("kind", "value"),
    [("Many[int]", "[1]"), ("Many[Many[Count]]", "[[1]]"), ("Many", "['a']"), ("Trees[int]", "[Tree(1, [Tree(2)])]")],
)
def test_values_of_a_decodable_type_alias_survive_a_snapshot(define, kind, value):
    program = define(ALIASES + SHOP.format(kind, kind, kind))
    value = eval(value, vars(program))
    assert swap(program, value) == value


@needs_aliases
@pytest.mark.parametrize("place", range(3))
@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        *((kind, "alias that contains itself") for kind in ("Json", "Nested[int]", "Ping", "Document")),
        ("Unknown", "'Missing' is not defined"),
        ("Unordered[int]", "has a set"),
    ],
)
def test_a_recursive_undefined_or_set_type_alias_is_refused(define, kind, reason, place):
    program = define(ALIASES + SHOP.format(*(kind if one == place else "int" for one in range(3))))
    with pytest.raises(TypeError, match=reason):
        Service(program.Shop)


LATE = """
class Constants:
    NAMES: list[str] = ["tea"]

class Shop(State, Constants):
    RATES: ClassVar[dict[str, Thing]] = {}
    kept: Thing | None = None

    @command
    def swap(self, value: Thing | None) -> Thing | None:
        self.kept, value = value, self.kept
        return value

    @migration(2)
    def migrate(self: ForTypeCheckers) -> None: ...

@dataclasses.dataclass
class Thing:
    parts: list[Thing]
"""


@needs_lazy_annotations
def test_a_state_class_annotation_may_be_a_forward_reference(define):
    program = define(LATE)
    item = program.Thing([program.Thing([])])
    assert swap(program, item) == item


@needs_lazy_annotations
@pytest.mark.parametrize("place", range(3))
def test_an_annotation_that_is_never_defined_is_refused(define, place):
    program = define(SHOP.format(*("Missing" if one == place else "int" for one in range(3))))
    with pytest.raises(TypeError, match="must be defined at the top of its module"):
        Service(program.Shop)


@needs_lazy_annotations
@pytest.mark.parametrize(
    "text",
    [
        "@app.while_running\nasync def task(node: ForTypeCheckers): ...",
        "@app.singleton(every=1)\nasync def job(turn: ForTypeCheckers): ...",
    ],
)
def test_a_task_or_job_is_accepted_although_its_annotations_are_undefined_at_run_time(define, text):
    define(f"app = Service()\n{text}")
