"""A worker that runs from 0.4 on: `table_worker.py ADDRESS`.

Each line of its input is a JSON list of an action, a class and keys. It answers each with a line of JSON.
"""

import json
import sys
from dataclasses import dataclass

import msgspec
from pydantic import AliasChoices, BaseModel, ConfigDict, Field
from pydantic.alias_generators import to_camel

from pyraft.service import Table, connect

CAMEL = ConfigDict(alias_generator=to_camel, populate_by_name=True)


class Line(BaseModel):
    unit_count: int = 0


class Plain(BaseModel):
    hit_count: int = 0
    order_lines: list[Line] = []


class WideLine(Line):
    gift_note: str = ""


class Wide(Plain):
    order_lines: list[WideLine] = []
    gift_note: str = ""


class CamelLine(Line):
    model_config = CAMEL


class Camel(Plain):
    model_config = CAMEL
    order_lines: list[CamelLine] = []


class Aliased(Plain):
    hit_count: int = Field(0, alias="Hits")


class AliasedForOutput(Plain):
    hit_count: int = Field(0, serialization_alias="Hits")


class AliasedForInput(Plain):
    hit_count: int = Field(0, validation_alias=AliasChoices("Hits", "hits"))


@dataclass
class DataLine:
    unit_count: int = 0


@dataclass
class Data:
    hit_count: int
    order_lines: list[DataLine]


@dataclass
class WideDataLine(DataLine):
    gift_note: str = ""


@dataclass
class WideData:
    hit_count: int
    order_lines: list[WideDataLine]
    gift_note: str = ""


class Renamed(msgspec.Struct, rename="camel", tag=True):
    hit_count: int
    order_lines: list[DataLine]


def create(tx, table, kind, key):
    values = {"hit_count": 1, "gift_note": "top", "order_lines": [{"unit_count": 7, "gift_note": "line"}]}
    if issubclass(kind, BaseModel):
        tx.set(table, key, kind.model_validate(values, by_name=True))
    elif kind is Renamed:
        tx.set(table, key, Renamed(1, [DataLine(7)]))
    else:
        tx.set(table, key, msgspec.convert(values, kind))


def count(tx, table, kind, key):
    record = tx.get(table, key)
    record.hit_count += 1
    tx.set(table, key, record)


def move(tx, table, kind, key, target):
    tx.set(table, target, tx.get(table, key))
    tx.delete(table, key)


def read(tx, table, kind, key):
    record = tx.get(table, key)
    parts = (record, *record.order_lines)
    notes = [part.gift_note for part in parts if hasattr(part, "gift_note")]
    return [record.hit_count, *(line.unit_count for line in record.order_lines), *notes]


with connect(addresses=[sys.argv[1]]) as client:
    for line in sys.stdin:
        action, name, *keys = json.loads(line)
        kind = globals()[name]
        try:
            answer = {"result": client.transact(globals()[action], Table("records/", kind), kind, *keys)}
        except Exception as error:
            answer = {"error": repr(error)}
        print(json.dumps(answer), flush=True)
