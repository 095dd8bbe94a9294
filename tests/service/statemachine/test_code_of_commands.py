"""Which edits count as other code for a command, and which programs a start refuses for the clock or chance."""

import ast
import importlib.util
import marshal
import sys

import pytest
from edited_programs import before_and_after, edited, loader

from pyraft.service import Service

load = pytest.fixture(loader)

PROGRAM = """
import datetime as dt, functools, logging, os, random, re, secrets, string, time, typing, uuid
from copy import deepcopy
from dataclasses import dataclass, field, replace
from decimal import Decimal
from enum import Enum
from urllib.parse import urlsplit
import attrs, msgspec
from pydantic import BaseModel, Field, field_validator
from pyraft.service import State, command, query

log = logging.getLogger(__name__)
HOST, PERCENT, RATES, BANNED = "a", 19, {"tea": 7}, frozenset({"rum", "gin"})
CONFIG = {"shop": {"limit": 5, "port": 80}}
WORD, GREETING = re.compile("[a-z]+").match, string.Template("hello $name")

class Size(Enum):
    SMALL = 1
    LARGE = 2
    def weight(self): return self.value * 10

class Options(BaseModel):
    fee: int = 3
    host: str = "a"
    def stamp(self): return time.time()
    @property
    def double(self): return 2 * self.fee
options = Options()

class Form(BaseModel):
    count: int = Field(1, lt=10)
    key: uuid.UUID = Field(default_factory=uuid.uuid4)
    @field_validator("count")
    @classmethod
    def rounded(cls, count): return count // 2

@attrs.define
class Label:
    text: str = attrs.field(converter=str.lower)
    _key: uuid.UUID = attrs.Factory(uuid.uuid4)

@dataclass
class Order:
    item: str
    size: Size = Size.SMALL
    at: float = field(default_factory=time.time)
    key: str = ""
    def __post_init__(self): self.key = self.key or secrets.token_hex()
    @property
    def age(self): return time.time() - self.at

@dataclass
class Line:
    cents: int
    at: float = field(default_factory=time.time)
    @classmethod
    def free(cls): return cls(0, 1.5)

def checked(function):
    @functools.wraps(function)
    def inner(self, *arguments):
        assert arguments
        return function(self, *arguments)
    return inner

@functools.cache
def tax_of(cents): return cents * PERCENT // 100

@functools.singledispatch
def worth(value): return 0
@worth.register
def _(value: int): return value + 1

class Base(State):
    def book(self, cents): self.total += cents

class Shop(Base):
    orders: list[Order] = []
    stock: dict[str, int] = {}
    total: int = 0
    limits: dict[str, int] = msgspec.field(default_factory=lambda: {"day": 5})

    def book(self, cents): super().book(cents)

    @command(raises=KeyError)
    def sell(self, order: Order, count: int = 1) -> None:
        cents = tax_of(100)
        try:
            self.book(cents)
        except KeyError as error:
            raise ValueError from error
        pass  # body

    @query
    def get(self) -> float: return time.time()
    # more
"""
BODY = "pass  # body => "


def using(statement, *edits):
    return [f"<{BODY}{statement}", *edits]


SAME = {
    "layout and comments": ["tax_of(100) => tax_of(  # the price\n            100,\n        )"],
    "a docstring": ['cents = tax_of => """Sell."""\n        cents = tax_of'],
    "an annotation": ["cents = tax_of => cents: int = tax_of", "def tax_of(cents) => def tax_of(cents: int) -> int"],
    "local names": [
        "cents = tax => tax = tax",
        "self.book(cents) => self.book(tax)",
        "as error => as e",
        "from error => from e",
    ],
    "a query": ["return time.time()\n    # => return 1.0\n    #"],
    "a query with the name of a dict's method": using(
        "(stock := self.stock).get(1)", "float: return time.time() => float: 1"
    ),
    "a new command": ["# more => @command\n    def clear(self) -> None: self.stock = dict(RATES)"],
    "a new field": [
        'key: str = "" => key: str = ""; gift: Size = Size.LARGE',
        "total: int = 0 => rank: int = 1; total: int = 0",
    ],
    "a new field of a known enum": using(
        "Size.LARGE", "<size: Size = Size.SMALL => pass", "total: int = 0 => total: int = 0; size: Size = Size.SMALL"
    ),
    "a new value of an enum": using("order.size is Size.LARGE", "LARGE = 2 => LARGE = 2; HUGE = 3"),
    "a constant that it does not use": ['"tea": 7 => "tea": 8'],
    "a method that it does not use": ["self.value * 10 => self.value * 20"],
    "a setting that it does not use": using("options.fee", 'host: str = "a" => host: str = "b"'),
    "a setting that its property does not use": using("options.double", 'host: str = "a" => host: str = "b"'),
    "a new setting": using("options.double", 'host: str = "a" => host: str = "a"; port: int = 1'),
    "a validator of settings": using(
        "options.double",
        '<host: str = "a" => host: str = "a"\n    def model_post_init(self, _): assert HOST',
        "assert HOST => assert PERCENT",
    ),
    "the order of a set": using("order.item in BANNED", '"rum", "gin" => "gin", "rum"'),
    "a log line": [BODY + "log.info('%s sells %s of %d', HOST, order.item, len(self.orders))"],
    "a line of the root logger": [BODY + "logging.warning(f'{order!r} at {dt.datetime.now()}')"],
    "a line of a logger by name": [BODY + "logging.getLogger('shop').debug('sold', extra={'count': count})"],
    "a line of an adapter": ["getLogger(__name__) => LoggerAdapter(logging.getLogger())", BODY + "log.info('sold')"],
    "a print": [BODY + "print(order, time.time())"],
    "the text around a computed value": using(
        "log.info('a %s %s', sum(self.stock.values()), HOST)", "'a %s => 'b %s", '= "a", 19 => = "b", 19'
    ),
    "a line with format": [BODY + "log.info('{} sells {}'.format(HOST, order))"],
    "a line with a delay": [
        BODY + "log.info('%s %s', round(time.time() - order.at), (dt.datetime.now() - count).total_seconds())"
    ],
    "a line with a duration": [
        "cents = tax_of => start = time.monotonic(); cents = tax_of",
        BODY + "took = (time.monotonic() - start) * 1000; log.info('took %d', took)",
    ],
    "a line of the class's logger": [
        "# more => logger = logging.getLogger()",
        BODY + "self.logger.info('at %s', time.time())",
    ],
    "an item that it does not use": using("CONFIG['shop']['limit'], CONFIG['shop'].get('limit', 1)", "80 => 81"),
    "the name of the state's class": ["class Shop(Base) => class Store(Base)", "# more => \nShop = Store"],
}

OTHER = {
    "tax_of": ["// 100 => // 10"],
    "PERCENT": ['"a", 19 => "a", 21'],
    "self.sell": ["count: int = 1 => count: int = 2"],
    "self.sell, for a log line that changes the state": [BODY + "log.info('%s', self.orders.pop())"],
    "self.sell, for swapped parameters": [
        "<count: int = 1 => count: int",
        "order: Order, count: int => count: int, order: Order",
    ],
    "self.book, in a base class": ["self.total += cents => self.total -= cents"],
    "self.book, through a helper": [
        "<self.book(cents) => book_in(self)",
        "<class Base => def book_in(shop): shop.book(1)\nclass Base",
        "super().book(cents) => pass",
    ],
    "self.sell, in a decorator": [
        "<    def sell =>     @checked\n    def sell",
        "assert arguments => assert len(arguments) > 1",
    ],
    "function, below a decorator": ["<    def sell =>     @checked\n    def sell", "tax_of(100) => tax_of(200)"],
    "raises=": ["raises=KeyError => raises=(KeyError, ValueError)"],
    "RATES": using("RATES.get(order.item)", '"tea": 7 => "tea": 8'),
    "CONFIG['shop']['limit']": using("CONFIG['shop']['limit']", '"limit": 5 => "limit": 6'),
    "CONFIG['shop']['port']": using("CONFIG['shop'].get('port')", "80 => 81"),
    "CONFIG['shop']['fee'], which is new": using("CONFIG['shop'].get('fee', 1)", '80 => 80, "fee": 2'),
    "WORD": using("WORD(order.item)", "[a-z] => [a-y]"),
    "GREETING": using("GREETING.substitute(name=1)", "hello => hi"),
    "worth": using("worth(count)", "value + 1 => value + 2"),
    "options.fee": using("options.double", "Options() => Options(fee=4)"),
    "options.host, through a library's method": using("options.model_dump()", 'str = "a" => str = "b"'),
    "options.host, through a helper": using("options.double", "<2 * self.fee => vars(self)", 'str = "a" => str = "b"'),
    "options.host, through two methods": using(
        "options.double", "<2 * self.fee => self.name()\n    def name(self): return self.host", 'str = "a" => str = "b"'
    ),
    "Options.double": using("options.double", "2 * self.fee => 3 * self.fee"),
    "Size.weight": using("order.size.weight()", "self.value * 10 => self.value * 20"),
    "the members of Size": using("list(Size)", "LARGE = 2 => LARGE = 2; HUGE = 3"),
    "the field Size.LARGE": ["LARGE = 2 => LARGE = 3"],
    "the field Order.size": ["Size = Size.SMALL => Size = Size.LARGE"],
    "the field self.total": ["total: int = 0 => total: int = 1"],
    "the default of self.limits": ['"day": 5 => "day": 6'],
    "Order.__post_init__": ["self.key or => self.key.lower() or"],
    "the special methods of Order": [
        "    @property\n    def age =>     def __lt__(self, other): return True\n    @property\n    def age"
    ],
    "the checks of Label.text": using("Label('a', key=None)", "str.lower => str.upper"),
    "the checks of Form.count": using("Form(key=None)", "lt=10 => lt=5"),
    "Form.rounded": using("Form(key=None)", "count // 2 => count // 3"),
    "Line.free": using("Line.free()", "cls(0, 1.5) => cls(1, 1.5)"),
}


def differences(load, edits, **options):
    old, new = (Service(load(text, **options).Shop).schema.program for text in before_and_after(PROGRAM, edits))
    return new.edited(old, "sell")


@pytest.mark.slow
@pytest.mark.parametrize("name", SAME)
def test_edit_without_effect_on_a_command_leaves_its_code_equal(load, name):
    assert differences(load, SAME[name]) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", OTHER)
def test_edit_that_a_command_reaches_is_named(load, name):
    assert name.partition(",")[0] in differences(load, OTHER[name])


def test_program_without_source_is_compared_by_its_bytecode(load):
    assert differences(load, SAME["layout and comments"], has_source=False) == []
    assert differences(load, OTHER["PERCENT"], has_source=False) == ["PERCENT"]
    assert "the constants of tax_of" in differences(load, OTHER["tax_of"], has_source=False)
    with pytest.raises(TypeError, match=r"dt\.datetime\.now"):
        differences(load, [BODY + "dt.datetime.now()"], has_source=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "path"),
    [
        ("time.time_ns()", "time.time_ns"),
        ("time.localtime().tm_hour", "time.localtime"),
        ("dt.date.today()", "dt.date.today"),
        ("now = time.time(); log.info('%s', now); self.total = now", "time.time"),
        ("now = time.time(); log.info('%s', self.stock.setdefault('a', now))", "time.time"),
        ("now = time.time(); self.total += (lambda: now)()", "time.time"),
        ("start = time.time(); took = time.perf_counter() - start; self.total = took", "time.time"),
        ("[dt.datetime.now(dt.UTC) for _ in range(1)]", "dt.datetime.now"),
        ("random.shuffle(self.orders)", "random.shuffle"),
        ("random.SystemRandom().random()", "random.SystemRandom"),
        ("secrets.choice('ab')", "secrets.choice"),
        ("os.environ.get('TAX')", "os.environ"),
        ("os.getenv('TAX')", "os.getenv"),
        ("order.age", "Order.age > time.time"),
        ("options.stamp()", "Options.stamp > time.time"),
        ("self.get()", "Shop.get > time.time"),
        ("Line(1)", "Line.at"),
        ("Line(*[1])", "Line.at"),
        ("msgspec.convert({}, Line)", "Line.at"),
        ("Label('a')", "Label._key"),
        ("Form()", "Form.key"),
        ("Form.model_validate({})", "Form.model_validate > Form.key"),
        ("Order('a', at=1)", "Order.__post_init__ > secrets.token_hex"),
    ],
)
def test_command_that_reaches_the_clock_chance_or_the_environment_is_refused_with_the_path(load, statement, path):
    shop = load(edited(PROGRAM, [BODY + statement])).Shop
    with pytest.raises(TypeError) as refusal:
        _ = Service(shop).code_id
    assert f"Shop.sell uses {path}, which" in str(refusal.value)
    assert Service(shop, no_effect=[path.split(" > ")[0]]).code_id


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "self.orders.append(replace(deepcopy(order), item='a'))",
        "self.stock.get(order.item)",
        "random.Random(count).random(); time.perf_counter(); time.gmtime(count); uuid.uuid5(uuid.NAMESPACE_DNS, 'a')",
        "dt.datetime.fromtimestamp(order.at, dt.UTC); secrets.compare_digest('a', 'b')",
        "Line(1, order.at); Line(at=1, cents=1); Line.free(); Label('a', key=None); Form(key=None)",
        "isinstance(order, Order | Line); type(order) is Order; typing.cast(Order, order)",
        "match order:\n            case Order(item='a'): pass",
    ],
)
def test_deterministic_command_near_the_clock_is_accepted(load, statement):
    assert Service(load(edited(PROGRAM, [BODY + statement])).Shop).code_id


def test_decorator_of_a_library_adds_no_bytecode_to_a_command(load):
    timed = "from prometheus_client import Summary\nTIMED = Summary('a', 'b', registry=None).time()\nclass Size"
    plain, decorated = (
        Service(load(edited(PROGRAM, edits)).Shop).code_id
        for edits in ([], [f"class Size => {timed}", "@functools.cache => @TIMED"])
    )
    assert plain == decorated


def test_library_that_is_bundled_with_the_program_is_not_its_code(load, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("bundled_meter", "own_meter"):
        (tmp_path / f"{name}.py").write_text("import time\ndef mark(): return time.time()")
    (record := tmp_path / "meter-1.dist-info" / "RECORD").parent.mkdir()
    record.write_text("bundled_meter.py,,\n")
    bundled, own = (
        Service(load(edited(PROGRAM, [f"import attrs, => import {name} as meter, attrs,", BODY + "meter.mark()"])).Shop)
        for name in ("bundled_meter", "own_meter")
    )
    assert bundled.code_id
    with pytest.raises(TypeError, match=r"meter\.mark > time\.time"):
        _ = own.code_id


def test_cell_of_a_notebook_has_the_code_of_the_same_text_in_a_file(load):
    text = edited(PROGRAM, [BODY + "log.info('at %s', time.time())"])
    from_file = Service((module := load(text)).Shop).code_id
    for statement in ast.parse(text).body:
        exec(compile(ast.Module([statement], []), module.__file__, "exec"), vars(module))
    assert Service(module.Shop).code_id == from_file


def import_file(path, monkeypatch):
    spec = importlib.util.spec_from_file_location(path.stem, path)
    monkeypatch.setitem(sys.modules, spec.name, module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    return module


SUMMING = """
from pyraft.service import State, command

class Shop(State):
    total: int = 0

    @command
    def add(self, prices: list[int]) -> None:
        for price in prices:
            self.total += price
"""


def test_file_that_another_bugfix_release_of_python_has_compiled_is_not_edited(tmp_path, monkeypatch):
    (path := tmp_path / "summing.py").write_text(SUMMING)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    fresh = import_file(path, monkeypatch).Shop
    tree = ast.parse(SUMMING)
    (loop,) = (node for node in ast.walk(tree) if isinstance(node, ast.For))
    ast.copy_location(loop.iter, loop)
    with open(importlib.util.cache_from_source(path), "r+b") as cached:
        cached.seek(16)  # past the header
        cached.write(marshal.dumps(compile(tree, str(path), "exec", dont_inherit=True)))
    code_id = Service(fresh).code_id
    stale = import_file(path, monkeypatch).Shop
    assert stale.add.__code__ != fresh.add.__code__
    assert Service(stale).code_id == code_id


def test_file_that_was_replaced_after_its_import_is_not_believed(tmp_path, monkeypatch):
    (path := tmp_path / "summing.py").write_text(SUMMING)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    running = import_file(path, monkeypatch).Shop
    path.write_text(SUMMING.replace("+= price", "+= 2 * price"))
    assert Service(running).code_id != Service(import_file(path, monkeypatch).Shop).code_id


def test_names_without_effect_may_differ(load):
    edits = using("vars(options), HOST", 'host: str = "a" => host: str = "b"', '= "a", 19 => = "b", 19')
    old, new = (load(text).Shop for text in before_and_after(PROGRAM, edits))
    assert Service(old, no_effect=["HOST"]).code_id != Service(new, no_effect=["HOST"]).code_id
    assert len({Service(one, no_effect=["HOST", "options.host"]).code_id for one in (old, new)}) == 1


def test_methods_of_an_object_without_effect_may_read_the_clock(load):
    assert Service(load(edited(PROGRAM, [BODY + "options.stamp()"])).Shop, no_effect=["options"]).code_id


@pytest.mark.parametrize("name", ["CONFIG", "CONFIG['shop']", 'CONFIG["shop"]["port"]'])
def test_item_without_effect_may_differ(load, name):
    old, new = (load(text).Shop for text in before_and_after(PROGRAM, using("CONFIG['shop']['port']", "80 => 81")))
    assert Service(old, no_effect=[name]).code_id == Service(new, no_effect=[name]).code_id


@pytest.mark.parametrize(
    ("options", "error"),
    [({"no_effect": "HOST"}, TypeError), ({"no_effect": [print]}, TypeError), ({"same_effect_as": ["v1"]}, ValueError)],
)
def test_malformed_statement_is_refused(options, error):
    with pytest.raises(error, match=next(iter(options))):
        Service(**options)


def test_hashes_are_a_stored_format_and_equal_on_every_python(load):
    statement = (
        "[f'{one!r:>{count}} {count=}' for one in RATES if WORD(one)]; urlsplit('a'); deepcopy(Decimal('1.5'))\n"
        "        Line.free(); Label('a', key=None); Form(key=None); options.double; worth(1); order.item in BANNED\n"
        "        functools.reduce(max, list(Size), re.I); typing.cast(typing.Optional[int], dt.timedelta(1).days)\n"
        "        match order:\n            case Order(item=name) if any(one for one in name): "
        "return (lambda x: x)(dt.UTC)"
    )
    assert Service(load(edited(PROGRAM, [BODY + statement])).Shop).code_id == "f8625332eebd4ce3"
