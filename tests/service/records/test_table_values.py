"""What a table stores, what it refuses, and the fields that an old program keeps."""

import subprocess
import sys
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from msgspec.msgpack import decode, encode

from pyraft.service import StoredValueError, Table, UnknownFieldsError
from pyraft.service.records.codec import Codec
from pyraft.service.records.tracking import Records

pydantic = pytest.importorskip("pydantic")
BaseModel, Field = pydantic.BaseModel, pydantic.Field
T = TypeVar("T")


class Colour(Enum):
    RED = "red"


@dataclass(frozen=True)
class Point:
    x: int
    y: float = 0


class Spot(Point):
    pass


@dataclass(eq=False)
class Box(Generic[T]):
    inner: T


@dataclass
class Resets:
    count: int

    def __post_init__(self):
        self.count = 0


class Cat(msgspec.Struct, tag=True, rename="camel", omit_defaults=True):
    lives_left: int = 9


class Dog(msgspec.Struct, tag=True):
    name: str = ""


class Row(msgspec.Struct, array_like=True):
    a: int


class Named(TypedDict):
    name: str


class Tag(BaseModel, frozen=True):
    name: str


class Rich(BaseModel, strict=True):
    price: Decimal = Field(alias="Price")
    shown: int = Field(1, serialization_alias="Shown")
    taken: int = Field(1, validation_alias="Taken")
    at: datetime = datetime(2026, 1, 1, tzinfo=UTC)
    data: bytes = b"\xff\x00"
    tags: set[str] = Field({"a", "b"})
    path: Path = Path("/a")
    pause: timedelta = timedelta(seconds=1.5)
    colour: Colour = Colour.RED

    @pydantic.computed_field
    def double(self) -> int:
        return 2


class Secret(BaseModel):
    word: pydantic.SecretStr


@dataclass
class Holder:
    tag: Tag


def changed(value, **fields):
    vars(value).update(fields)
    return value


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int, 3),
        (float, 3),
        (int | None, None),
        (bytes, b"\xff"),
        (Decimal, Decimal("1.10")),
        (datetime, datetime(2026, 1, 1, 1, 1, 1, 5)),
        (dict[UUID, date], {UUID(int=1): date(2026, 1, 1)}),
        (set[str], {"a", "b"}),
        (frozenset[Point], frozenset({Point(1), Point(2)})),
        (Box[Point], Box(Point(1))),
        (Cat | Dog, Dog("Rex")),
        (Literal["a", "b"], "a"),
        (Any, {"a": [1, None]}),
        (Rich, Rich(Price=Decimal("0.10"), shown=2, Taken=3)),
        (list[Tag], [Tag(name="a")]),
        (set[Tag], {Tag(name="a"), Tag(name="b")}),
        (Tag | Rich | None, Tag(name="a")),
        (Holder, Holder(Tag(name="a"))),
    ],
)
def test_supported_values_survive_an_encode_decode_round_trip(kind, value):
    codec = Codec(kind)
    back = codec.decode("k", codec.encode("k", value))
    assert vars(back) == vars(value) if isinstance(value, Box) else back == value


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int, "3"),
        (int, True),
        (int, 1 << 70),
        (float, float("nan")),
        (Decimal, Decimal("sNaN")),
        (str, "\ud800"),
        (Point, {"x": 1}),
        (Point, Spot(1)),
        (list[Point], [Spot(1)]),
        (set[str], ["a"]),
        (dict[str, int], Counter("a")),
        (Any, Decimal(1)),
        (Resets, changed(Resets(0), count=1)),
        (Tag, {"name": "a"}),
        (Tag, changed(Tag(name="a"), name=1)),
        (Secret, Secret(word="a")),
        (Annotated[int, Field(gt=0)], 0),
        (Annotated[int, msgspec.Meta(gt=0)], 0),
    ],
)
def test_a_value_that_would_not_survive_a_round_trip_is_refused(kind, value):
    with pytest.raises(TypeError, match="the value for the key 'k' cannot be stored"):
        Codec(kind).encode("k", value)


@pytest.mark.parametrize(("prefix", "kind"), [(b"a", int), ("a", Point | Resets), ("a", Exception), ("a", 3)])
def test_a_table_with_a_bytes_prefix_or_an_unsupported_type_is_refused(prefix, kind):
    with pytest.raises(TypeError):
        Table(prefix, kind)


@pytest.mark.parametrize("kind", [Point, Tag])
@pytest.mark.parametrize("data", [b"", b"\xc1", encode([]), b"\x91" * 100_000])
def test_an_undecodable_stored_value_raises_an_error_that_names_its_key(kind, data):
    with pytest.raises(StoredValueError, match="'a/b'"):
        Codec(kind).decode("a/b", data)


@pytest.mark.slow
def test_defining_a_table_does_not_import_pydantic():
    code = "import sys, pyraft.service as s; s.Table('a', list[s.Item[int]]); assert 'pydantic' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


@dataclass
class Shape:
    centre: Point
    corners: list[Point] = field(default_factory=list)
    named: dict[str, Point] = field(default_factory=dict)


class Renamed(BaseModel):
    new: int = Field(validation_alias=pydantic.AliasChoices("old", "new"))


class Closed(BaseModel, extra="forbid"):
    a: int


def point(x, **more):
    return {"x": x, "y": 0, **more}


@pytest.mark.parametrize(
    ("kind", "stored", "value", "expected"),
    [
        (Point, point(1, z=3), Point(2), UnknownFieldsError),
        (Point | None, point(1, z=3), None, None),
        (Point, point("misfit", z=3), Point(2), UnknownFieldsError),
        (Point, "misfit", Point(2), point(2)),
        (Tag, {"name": "a", "z": 3}, Tag(name="b"), UnknownFieldsError),
        (Named, {"name": "a", "z": 3}, {"name": "b"}, UnknownFieldsError),
        (Cat, {"type": "Cat", "livesLeft": 1, "z": 3}, Cat(), UnknownFieldsError),
        (Cat, {"type": "Cat", "livesLeft": 1}, Cat(), {"type": "Cat"}),
        (Cat | Dog, {"type": "Cat", "z": 3}, Dog(), UnknownFieldsError),
        (Cat | Dog, {"type": "Cat"}, Dog(), {"type": "Dog", "name": ""}),
        (Row, [1, 3], Row(2), UnknownFieldsError),
        (Renamed, {"old": 1, "z": 3}, Renamed(new=2), UnknownFieldsError),
        (Renamed, {"old": 1}, Renamed(new=2), {"old": 2}),
        (Closed, {"a": "misfit"}, Closed(a=2), {"a": 2}),
        (Shape, {"centre": point("misfit", z=1)}, Shape(Point(2)), UnknownFieldsError),
        (Shape, {"centre": point(1), "named": {"a": point(4, z=4)}}, Shape(Point(6)), UnknownFieldsError),
        (list[Point], [point(1, z=1), point(2, z=2)], [Point(2)], UnknownFieldsError),
        (list[Point], [point(1, z=1)], [], []),
    ],
)
def test_a_new_object_overwrites_a_record_only_if_that_has_no_unknown_fields(kind, stored, value, expected):
    codec = Codec(kind)
    assert codec.has_records
    records, data = Records(), codec.encode("k", value)
    records.note_set(codec, "k", value, data)
    if expected is UnknownFieldsError:
        with pytest.raises(UnknownFieldsError, match=r"copy_of.*tx\.delete"):
            records.finish({"k": encode(stored)})
    else:
        assert decode(records.finish({"k": encode(stored)}).get("k", data)) == expected


BERLIN = ZoneInfo("Europe/Berlin")


@dataclass(frozen=True)
class Visit:
    at: datetime


class Booking(BaseModel):
    at: datetime


@pytest.mark.parametrize(
    "at",
    [
        datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN),
        datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1),
        datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN),
    ],
    ids=["summer", "winter", "skipped"],
)
def test_a_local_time_in_a_daylight_saving_change_keeps_its_timestamp(at):
    cases = [
        (datetime, at, lambda back: back),
        (Booking, Booking(at=at), lambda back: back.at),
        (dict[datetime, int], {at: 1}, min),
        (set[Visit], {Visit(at)}, lambda back: back.pop().at),
    ]
    for kind, value, time_in in cases:
        codec = Codec(kind)
        assert time_in(codec.decode("k", codec.encode("k", value))).timestamp() == at.timestamp()


def test_a_time_that_had_to_be_in_the_future_stays_readable_after_it_has_passed():
    class Offer(BaseModel):
        until: pydantic.FutureDatetime
        price: int = Field(gt=0)

    codec, passed = Codec(list[Offer]), datetime(2020, 1, 1, tzinfo=UTC)
    offers = codec.decode("k", encode([{"until": passed, "price": 1}]))
    assert (type(offers[0]), offers[0].until) == (Offer, passed)
    assert decode(codec.encode("k", offers)) == [{"until": passed, "price": 1}]
    with pytest.raises(StoredValueError):
        codec.decode("k", encode([{"until": passed, "price": 0}]))
