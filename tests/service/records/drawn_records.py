"""Draws a record class and its next version, and gives a program the same few calls on every kind of class."""

import copy
import dataclasses
import types
from dataclasses import dataclass, field
from itertools import count
from typing import Annotated, NamedTuple, NotRequired

import msgspec
import pydantic
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict  # pydantic refuses that of `typing` before Python 3.12

from pyraft.service import copy_of

OLD, NEW = "old", "new"
KINDS = {
    "msgspec": ("dataclass", "struct", "struct", "array", "typed_dict", "named_tuple"),
    "pydantic": ("model", "model", "model", "model", "dataclass", "pydantic_dataclass", "typed_dict", "named_tuple"),
}
"""The kinds that can be mixed in one type. An `array` is a Struct with `array_like`."""
POSITIONAL = ("array", "named_tuple")
SINGLE = ("field", "optional", "union")
ORDERED = ("list", "tuple", "dict_by_place")
CONTAINERS = (*SINGLE, *ORDERED, "list", "set", "dict_by_id")
CHANGES = ("add", "add", "add", "add_record", "remove", "alias", "camel", "rename")


@dataclass
class Field:
    """A number, or records in a container. Its `name` is the oracle's; a version may call it otherwise."""

    name: str
    has_default: bool = False
    versions: tuple = (OLD, NEW)
    container: str | None = None
    inner: "Shape | None" = None
    aliases: dict = field(default_factory=dict)
    attributes: dict = field(default_factory=dict)

    def attribute(self, version):
        return self.attributes.get(version, self.name)


@dataclass(eq=False)
class Shape:
    """Both versions of a record class."""

    name: str
    kind: str
    options: set
    fields: list
    camel: tuple = ()
    """The versions that spell all fields in camel case."""

    @property
    def is_mutable(self):
        return self.kind != "named_tuple" and "frozen" not in self.options

    def known(self, version):
        return [one for one in self.fields if version in one.versions]

    def shared_shapes(self):
        """Return this shape, and those within it that both versions have."""
        return [self, *(shape for one in self.nested() for shape in one.inner.shared_shapes())]

    def nested(self):
        return [one for one in self.fields if one.inner and len(one.versions) == 2]

    def spelling(self, one, version):
        name = one.attribute(version)
        return one.aliases.get(version, to_camel(name) if version in self.camel else name)

    @property
    def is_respelled(self):
        shared = [one for one in self.fields if len(one.versions) == 2]
        return any(self.spelling(one, OLD) != self.spelling(one, NEW) for one in shared)

    @property
    def is_resized_tuple(self):
        return self.kind == "named_tuple" and any(len(one.versions) == 1 for one in self.fields)


def draw_application(random):
    """Return the shape of a table's records."""
    family = random.choice(list(KINDS))
    names = (f"Record{number}" for number in count())
    kinds = ("model", "model", "model", "pydantic_dataclass") if family == "pydantic" else KINDS[family]
    shape = _draw_shape(random, family, names, random.choice(kinds), depth=random.choice((0, 1, 1, 2)))
    for number in range(random.choice((1, 2, 3))):
        _draw_change(random, family, names, random.choice(shape.shared_shapes()), number)
    return shape


def _draw_shape(random, family, names, kind, depth):
    options = {one for one in ("frozen", "slots", "validator", "tag", "omit_defaults") if random.random() < 0.3}
    if kind == "typed_dict":
        options.discard("frozen")
    fields = [Field("record_id"), Field("hit_count", has_default=random.random() < 0.6)]
    for number in range(random.choice((1, 1, 2)) if depth else 0):
        container = random.choice(CONTAINERS)
        kinds = [one for one in KINDS[family] if container != "set" or one != "typed_dict"]
        inner = _draw_shape(random, family, names, random.choice(kinds), 0 if container == "set" else depth - 1)
        if container == "set":
            inner.options |= {"frozen", "hashed"}
        fields.insert(1, Field(f"inner_{'ab'[number]}", container=container, inner=inner))
    shape = Shape(next(names), kind, options, fields)
    if kind in ("model", "struct") and random.random() < 0.2:
        shape.camel = (OLD, NEW)
    if kind in ("model", "struct") and random.random() < 0.2:
        fields[-1].aliases = {OLD: "Hits", NEW: "Hits"}
    return shape


def _draw_change(random, family, names, shape, number):
    change = random.choice(CHANGES)
    can_alias = shape.kind == "model" or (shape.kind == "struct" and random.random() < 0.5)
    hits = next(one for one in shape.fields if one.name == "hit_count")
    if change in ("alias", "camel", "rename") and can_alias:
        if change == "camel":
            shape.camel = (*shape.camel, NEW)
        elif change == "alias" and not hits.aliases:
            hits.aliases = {NEW: "Hits"}
            hits.has_default = False  # the old version cannot know that `Hits` is its field, and would take a default
        elif change == "rename":
            hits.aliases[NEW] = shape.spelling(hits, OLD)
            hits.attributes[NEW] = "visit_total"
        return
    versions = (OLD,) if change == "remove" else (NEW,)
    if shape.kind in POSITIONAL and len(shape.fields[-1].versions) == 1:
        versions = shape.fields[-1].versions  # otherwise one position would have two meanings
    added = Field(f"extra_{'abc'[number]}", has_default=True, versions=versions)
    if change == "add_record" and "hashed" not in shape.options:
        added.container = "optional"
        added.inner = _draw_shape(random, family, names, random.choice(KINDS[family]), 0)
    shape.fields.append(added)


class OtherStruct(msgspec.Struct, tag=True):
    other: str


class OtherModel(pydantic.BaseModel):
    other: str


def _check_id(self):
    if self.record_id < 0:
        raise ValueError("an id is not negative")


class Classes:
    """The classes of one version, and what a program does with their objects."""

    def __init__(self, shape, version):
        self.version = version
        self._classes = {}
        self.top = self._define(shape)

    def _annotation(self, one):
        if one.inner is None:
            return int
        inner = self._define(one.inner)
        other = str
        if one.inner.kind == "model":
            other = OtherModel
        elif one.inner.kind == "struct" and "tag" in one.inner.options:
            other = OtherStruct
        plain = {"field": inner, "optional": inner | None, "union": inner | other}
        many = {"list": list[inner], "tuple": tuple[inner, ...], "set": frozenset[inner]}
        return (plain | many).get(one.container, dict[str, inner])

    def _define(self, shape):
        rows = []
        for one in shape.known(self.version):
            default = {"default": None if one.inner else 0} if one.has_default else {}
            rows.append((one.attribute(self.version), self._annotation(one), default, one.aliases.get(self.version)))
        self._classes[shape] = getattr(self, f"_define_{shape.kind}")(shape, rows)
        return self._classes[shape]

    def _define_dataclass(self, shape, rows):
        return dataclasses.make_dataclass(
            shape.name,
            [(name, kind, field(**default)) for name, kind, default, _ in rows],
            namespace={"__post_init__": _check_id} if "validator" in shape.options else {},
            frozen="frozen" in shape.options,
            slots="slots" in shape.options,
        )

    def _define_pydantic_dataclass(self, shape, rows):
        body = {name: default["default"] for name, _, default, _ in rows if default}
        plain = type(shape.name, (), {"__annotations__": {name: kind for name, kind, _, _ in rows}, **body})
        return pydantic.dataclasses.dataclass(plain, frozen="frozen" in shape.options, slots="slots" in shape.options)

    def _define_struct(self, shape, rows):
        return msgspec.defstruct(
            shape.name,
            [(name, kind, msgspec.field(name=alias, **default)) for name, kind, default, alias in rows],
            namespace={"__post_init__": _check_id} if "validator" in shape.options else {},
            rename=to_camel if self.version in shape.camel else None,
            array_like=shape.kind == "array",
            **{option: True for option in ("frozen", "tag", "omit_defaults") if option in shape.options},
        )

    _define_array = _define_struct

    def _define_model(self, shape, rows):
        validators = {}
        if "validator" in shape.options:
            rows = [(name, _validated(kind), default, alias) for name, kind, default, alias in rows]
            validators["before"] = pydantic.model_validator(mode="before")(_copied)
        generator = to_camel if self.version in shape.camel else None
        return pydantic.create_model(
            shape.name,
            __config__=pydantic.ConfigDict(frozen="frozen" in shape.options, alias_generator=generator),
            __validators__=validators,
            **{name: (kind, pydantic.Field(alias=alias, **default)) for name, kind, default, alias in rows},
        )

    def _define_typed_dict(self, shape, rows):
        return TypedDict(shape.name, {name: NotRequired[kind] if default else kind for name, kind, default, _ in rows})

    def _define_named_tuple(self, shape, rows):
        def fill(body):
            body["__module__"] = __name__
            body["__annotations__"] = {name: kind for name, kind, _, _ in rows}
            body.update({name: default["default"] for name, _, default, _ in rows if default})

        return types.new_class(shape.name, (NamedTuple,), exec_body=fill)

    def build(self, shape, values):
        """Return a fresh object. `values` has a number or a list of records for each field's name."""
        known = shape.known(self.version)
        arguments = {one.attribute(self.version): self._pack(one, values[one.name]) for one in known}
        if shape.kind == "model":
            return self._classes[shape].model_validate(arguments, by_name=True)
        return self._classes[shape](**arguments)

    def get(self, shape, record, one):
        """Return the number of a field, or its records as a list."""
        name = one.attribute(self.version)
        value = record.get(name, None if one.inner else 0) if shape.kind == "typed_dict" else getattr(record, name)
        if one.inner is None:
            return value
        if one.container in SINGLE:
            return [] if value is None else [value]
        items = list(value.values() if isinstance(value, dict) else value)
        return items if one.container in ORDERED else sorted(items, key=lambda item: self._id(one.inner, item))

    def put(self, shape, record, one, value, in_place):
        """Return the record with another value of a field: itself if that is wanted and possible, or else a copy."""
        name, value = one.attribute(self.version), self._pack(one, value)
        if shape.kind == "typed_dict":
            record = record if in_place else dict(record)
            record[name] = value
            return record
        if in_place and shape.is_mutable:
            setattr(record, name, value)
            return record
        if shape.kind == "model":
            return record.model_copy(update={name: value})
        if shape.kind == "named_tuple":
            return record._replace(**{name: value})
        replace = msgspec.structs.replace if isinstance(record, msgspec.Struct) else dataclasses.replace
        return replace(record, **{name: value})

    def in_form(self, shape, record, form):
        """Return the object that was read, a shallow or a deep copy of it, or a fresh object that equals it."""
        if form == "fresh":
            values = {one.name: self.get(shape, record, one) for one in shape.known(self.version)}
            for one in shape.known(self.version):
                if one.inner:
                    values[one.name] = [self.in_form(one.inner, item, form) for item in values[one.name]]
            return self.build(shape, values)
        return {"read": lambda same: same, "copy": copy.copy, "deepcopy": copy.deepcopy}[form](record)

    def state_copy(self, shape, original, copied, changed=None, items=None):
        """Call `copy_of` for a record and all records in it. The field `changed` has got `items`."""
        for one in shape.known(self.version):
            if one.inner:
                before = items if one is changed else self.get(shape, original, one)
                if one.container not in ORDERED:
                    before = sorted(before, key=lambda item, one=one: self._id(one.inner, item))
                for pair in zip(before, self.get(shape, copied, one), strict=True):
                    self.state_copy(one.inner, *pair)
        copy_of(original, copied)

    def _id(self, shape, record):
        return self.get(shape, record, shape.fields[0])

    def _pack(self, one, value):
        if one.inner is None:
            return value
        if one.container in SINGLE:
            return value[0] if value else None
        if one.container == "dict_by_place":
            return {f"place-{place}": item for place, item in enumerate(value)}
        if one.container == "dict_by_id":
            return {f"id-{self._id(one.inner, item)}": item for item in value}
        return {"list": list, "tuple": tuple, "set": frozenset}[one.container](value)


def _copied(data):
    return copy.copy(data)


def _validated(kind):
    return Annotated[kind, pydantic.AfterValidator(abs)] if kind is int else kind


def describe(shape, indent=""):
    """Return the text that a failure shows."""
    lines = [f"{indent}{shape.name}: {shape.kind} {sorted(shape.options)}, camel case in {shape.camel}"]
    for one in shape.fields:
        names = {version: (one.attribute(version), shape.spelling(one, version)) for version in one.versions}
        lines.append(f"{indent}  {one.container or 'int'}{' with a default' * one.has_default} {names}")
        if one.inner:
            lines.append(describe(one.inner, indent + "    "))
    return "\n".join(lines)
