"""Which classes can be replicated, what their snapshots keep, and the settings of a node."""

# ruff: noqa: RUF012
import time
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any, ClassVar

import msgspec
import pytest
from shops import Order, Shop, Shop2

from pyraft.host import Request
from pyraft.service import (
    NewerVersionError,
    ResultError,
    Service,
    Settings,
    SettingsError,
    State,
    command,
    migration,
    query,
)
from pyraft.service.statemachine.machine import Machine, begin
from pyraft.service.statemachine.schema import Schema
from pyraft.service.statemachine.snapshot_file import MAGIC


def machine_of(cls):
    return Machine(Schema(cls, {}))


def call(machine, method, *args, **kwargs):
    found = machine.schema.find(method)
    return found.result(machine.apply([Request(1, 1, found.encode(args, kwargs))])[0])


def restored(machine, cls):
    copy = machine_of(cls)
    copy.install(machine.capture()())
    return copy


def state(annotations=None, **members):
    return type(State)("Bad", (State,), {"__annotations__": annotations or {}, **members})


def method(**annotations):
    def put(self, value):
        pass

    put.__annotations__ = annotations
    return command(put)


LOAD = classmethod(lambda cls, data: cls())


@dataclass
class Tagged:
    tags: frozenset[str]


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda: state({"x": set[str]}, x=set()), "field Bad.x has a set"),
        (lambda: state({"x": dict[str, list[Tagged | None]]}, x={}), "field Bad.x has a set"),
        (lambda: state({"x": int}), "needs a default"),
        (lambda: state({"x": int}, x=None), "does not fit its annotation"),
        (lambda: state({"x": Path | None}, x=None), "has the type Path"),
        (lambda: state({"x": "Nowhere"}, x=1), "at the top of its module"),
        (lambda: state(x={}), "Bad.x would not be replicated"),
        (lambda: state({"x": dict}, x=msgspec.field(default_factory=lambda: defaultdict(int))), "is a defaultdict"),
        (lambda: state({"x": int}, x=msgspec.field(default_factory=time.perf_counter_ns)), "differs from call to call"),
        (lambda: state(put=method()), "parameter value of Bad.put needs an annotation"),
        (lambda: state(put=method(value=set[int])), "parameter value of Bad.put has a set"),
        (lambda: state(put=method(value=int, **{"return": set})), "result of Bad.put has a set"),
        (lambda: state(put=command(lambda self, *values: None)), r"cannot have \*values"),
        (lambda: state(put=command(lambda self: (yield))), "no `async def`, no `yield`"),
        (lambda: state(put=staticmethod(method(value=int))), "must be a plain method with @command"),
        (lambda: type(State)("Bad", (Shop,), {"add": lambda self: 1}), "Bad.add must be a plain method with @command"),
        (lambda: state(move=migration(2)(lambda self, x: None)), "takes no arguments"),
        (lambda: state(capture=lambda self: bytes), "defines `capture`, so it must also define `from_snapshot`"),
        (lambda: state(capture=lambda self: b"", from_snapshot=LOAD), "a function that returns bytes"),
        (lambda: state(capture=lambda self: str, from_snapshot=LOAD), "a function that returns bytes"),
        (lambda: state(capture=lambda self: bytes, from_snapshot=lambda cls, data: cls()), "needs @classmethod"),
        (lambda: state(capture=lambda self: bytes, from_snapshot=classmethod(lambda *_: {})), "a Bad, not dict"),
        (lambda: state(digest=lambda self: "ab"), "digest must return bytes, not str"),
        (lambda: command(raises="KeyError"), "expected raises="),
        (lambda: query(since=0), "expected since="),
        (lambda: migration(lambda self: None), r"expected @migration\(version\)"),
        (Shop, "expected a class derived from"),
    ],
)
def test_a_state_class_that_cannot_be_replicated_raises_type_error_when_declared(make, text):
    with pytest.raises(TypeError, match=text):
        Service(make())


class Colour(Enum):
    RED = "red"


class Anything(State):
    NAMES: ClassVar[list[str]] = ["a"]
    rows: dict[tuple[int, str], tuple[Colour, Decimal, datetime, bytes]] = {}
    number: int = 0
    digest: str = ""

    @command
    def put(self, key: tuple[int, str], row: tuple[Colour, Decimal, datetime, bytes]) -> None:
        self.rows[key] = row

    @command
    def set(self, value: Any, twice: bool = False) -> int:
        self.number = value * value if twice else value
        return self.number

    @command(raises=(OSError, UnicodeError))
    def fail(self, decodes: bool) -> None:
        if decodes:
            b"\xff".decode()
        raise FileNotFoundError(2, "gone", "a.txt")


def test_a_snapshot_keeps_types_and_order():
    machine = machine_of(Anything)
    for number in (2, 1):
        call(
            machine, Anything.put, (number, "ü"), (Colour.RED, Decimal("1.10"), datetime(2020, 1, 2, tzinfo=UTC), b"x")
        )
    encode = machine.capture()
    before = repr(machine.states[""]), machine.digest()
    call(machine, Anything.set, 5)
    copy = machine_of(Anything)
    copy.install(encode())
    assert (repr(copy.states[""]), copy.digest()) == before
    assert copy.digest() != machine.digest()


@pytest.mark.parametrize("args", [("five",), (2**40, True)])
def test_encoding_a_snapshot_raises_if_the_state_does_not_fit_its_type_annotations(args):
    machine = machine_of(Anything)
    with pytest.raises(ResultError, match=r"has run, but its result.* does not fit"):
        call(machine, Anything.set, *args)
    assert machine.digest()
    encode = machine.capture()
    with pytest.raises(OSError, match="does not fit the annotations of Anything"):
        encode()


def test_built_in_exceptions_reach_the_caller_with_their_type_message_and_attributes():
    machine = machine_of(Anything)
    with pytest.raises(FileNotFoundError, match=r"^\[Errno 2\] gone: 'a.txt'$") as missing:
        call(machine, Anything.fail, False)
    assert (missing.value.errno, missing.value.strerror, missing.value.filename) == (2, "gone", "a.txt")
    with pytest.raises(UnicodeDecodeError, match="can't decode byte 0xff") as undecodable:
        call(machine, Anything.fail, True)
    assert undecodable.value.args == ("utf-8", b"\xff", 0, 1, "invalid start byte")


def test_a_new_field_changes_the_state_digest_only_once_it_differs_from_its_default():
    @dataclass
    class Noted(Order):
        note: str = "no note"

    class Newer(Shop2):
        orders: list[Noted] = []

    old = machine_of(Shop)
    call(old, Shop.add, "tea")
    call(old, Shop.take, Order("tea", 1))
    new = restored(old, Newer)
    assert new.digest() == old.digest() == restored(new, Shop).digest()
    new.states[""].orders[0].note = "late"
    assert new.digest() != old.digest()


def record(base=msgspec.Struct, options=None, **defaults):
    fields = [(name, type(value), value) for name, value in defaults.items()]
    return msgspec.defstruct("Row", fields, bases=(base,), **options or {})


def test_loading_a_snapshot_raises_for_a_renamed_state_field_and_warns_for_a_removed_one(caplog):
    old = machine_of(record(State, count=0, other=0))
    old.states[""].count = 5
    with pytest.raises(ValueError, match=r"has Row\.count, which this program lacks, and not Row\.total"):
        restored(old, record(State, total=0, other=0))
    assert restored(old, record(State, count=0, other=0, total=0)).states[""].count == 5
    assert not caplog.text
    restored(old, record(State, other=0))
    assert "dropped: count" in caplog.text


@pytest.mark.parametrize("options", [{}, {"tag": True}, {"rename": "upper"}, {"omit_defaults": True}])
def test_a_snapshot_with_a_renamed_field_in_a_nested_record_is_refused(options, caplog):
    def holding(row):
        return state({"rows": dict[tuple[int, int], list[row | None]]}, rows={})

    row = record(options=options, owner="")
    old = machine_of(holding(row))
    old.states[""].rows[1, 2] = [None, row("me")]
    with pytest.raises(ValueError, match=r"(?i)has Row\.owner.* not Row\.user"):
        restored(old, holding(record(options=options, user="")))
    assert restored(old, holding(record(options=options, owner="", user=""))).states[""].rows[1, 2][1].owner == "me"
    assert not caplog.text


def test_a_snapshot_with_records_as_dict_keys_loads_after_a_field_is_added():
    key = record(options={"frozen": True}, x=0)
    old = machine_of(state({"rows": dict[key, float]}, rows={}))
    old.states[""].rows[key(1)] = 2
    assert restored(old, state({"rows": dict[key, float], "n": int}, rows={}, n=0)).states[""].rows == {key(1): 2}


def test_passing_a_bound_method_raises_an_error_that_suggests_the_class_attribute():
    schema = Schema(Shop, {})
    with pytest.raises(TypeError, match=r"by its class, as Shop\.add"):
        schema.find(Shop().add)


def test_unknown_commands_and_unknown_or_damaged_snapshots_are_refused():
    machine, add = machine_of(Shop), Schema(Shop, {}).find(Shop.add).head
    for data, text in [
        (b"\1\3new\x90", "no method 'new'"),
        (add + b"\x93\xa1a\1\1", "number"),
        (b"\2", "no such format"),
    ]:
        with pytest.raises(NewerVersionError, match=text):
            machine.apply([Request(1, 1, data)])
    with pytest.raises(NewerVersionError, match="snapshot of format 1, got 2"):
        machine.install(MAGIC + b"\2")
    for data in (b"", MAGIC, machine.capture()()[:-1]):
        with pytest.raises(ValueError, match="snapshot"):
            machine.install(data)


def test_snapshots_and_log_entries_of_format_1_stay_readable():
    machine = machine_of(Shop2)
    machine.install(b"pyraft service\n\x01\x94\xa1c\x07\x01\x81\xa0\xc4\x0d\x81\xa5stock\x81\xa3tea\x02")
    log = [b"\x00\x93\xa1d\x01\x01", b"\x01\x03add\x92\xa3tea\x03", b"\xffversion\x02", b"\x01\x06double\x91\xa3tea"]
    assert machine.apply([Request(1, 1, data) for data in log]) == [b"", b"\0\5", b"", b"\0\2"]
    assert (machine.cluster, machine.version, machine.states[""]) == ("d", 2, Shop2({"tea": 5}, prices={"tea": 2}))


def test_begin_epoch_runs_once_per_cluster_id_with_a_higher_epoch_even_if_the_clock_goes_back():
    class Epochs(State):
        seen: list[int] = []

        def begin_epoch(self, epoch):
            self.seen.append(epoch)

    machine = machine_of(Epochs)
    for cluster, epoch in [("a", 100), ("a", 200), ("b", 50), ("c", 300)]:
        machine.apply([Request(1, 1, begin(cluster, epoch, 1))])
        machine = restored(machine, Epochs)
    assert machine.states[""].seen == [100, 101, 300]


def test_default_settings_give_a_single_node_on_loopback():
    options = Settings.from_env({"PYRAFT_NODE": "", "PYRAFT_COMPILE": "1"}).host_options()
    assert (options.founders, options.data_dir) == ({1: "127.0.0.1:9021"}, Path("pyraft-data"))
    assert options.client_address == "127.0.0.1:8021"


def test_settings_come_from_the_environment(tmp_path):
    (tmp_path / "token").write_text("0123456789abcdef\n")
    given = {
        "NODE": " 2\r",
        "FOUNDERS": '"1=a:1, 2=b:1"',
        "CLIENT_LISTEN": "0.0.0.0:2",
        "ACCEPT_JOINERS": "No",
        "ADMIN_TOKEN_FILE": str(tmp_path / "token"),
    }
    settings = Settings.from_env({f"PYRAFT_{name}": text for name, text in given.items()}, cluster="shop", node=1)
    options = settings.host_options()
    assert (options.cluster, options.node, options.client_address) == ("shop", 2, "b:2")
    assert (settings.accept_joiners, settings.admin_token) == (False, "0123456789abcdef")
    assert "0123" not in repr(settings)
    assert Settings(founders={1: "a:1"}).client_port == ""


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"NODE": "one"}, "PYRAFT_NODE: expected a whole number"),
        ({"NODE": "2"}, "PYRAFT_NODE is 2, but neither PYRAFT_FOUNDERS nor PYRAFT_JOIN"),
        ({"FOUNDERS": "1=a:1,b:1"}, "PYRAFT_FOUNDERS: expected ID=HOST:PORT"),
        ({"FOUNDERS": "1=a:1,2=b:1"}, "set PYRAFT_NODE"),
        ({"FOUNDERS": "1=a:1", "NODE": "3"}, "not among the initial members"),
        ({"JOIN": "a:1", "NODE": "4"}, "set PYRAFT_LISTEN"),
        ({"JOIN": "a:1", "LISTEN": "b:1"}, "set PYRAFT_NODE"),
        ({"TICK_SECONDS": "nan"}, "tick_seconds"),
        ({"TLS_KEY": "k"}, "also needs PYRAFT_TLS_CERTIFICATE and PYRAFT_TLS_AUTHORITY"),
        ({"EPOCH": "9" * 15}, "PYRAFT_EPOCH"),
    ],
)
def test_an_invalid_setting_raises_an_error_that_names_the_cause(given, text):
    with pytest.raises(SettingsError, match=text):
        Settings.from_env({f"PYRAFT_{name}": text for name, text in given.items()})


@pytest.mark.parametrize(("name", "meant"), [("FOUNDER", "FOUNDERS"), ("JOINS", "JOIN")])
def test_a_misspelled_founders_or_join_variable_is_refused(name, meant):
    with pytest.raises(SettingsError, match=f"write PYRAFT_{meant}, or unset"):
        Settings.from_env({f"PYRAFT_{name}": "1=a:1"})


def test_settings_of_a_wrong_type_raise_an_error_that_names_the_expected_type():
    with pytest.raises(TypeError, match="settings is a dict; expected Settings"):
        Service(settings={"node": 1})
    with pytest.raises(TypeError, match="expected a dict of addresses"):
        Settings(founders="127.0.0.1:9021").host_options()


def test_join_accepts_addresses_in_the_id_equals_address_form():
    given = {"PYRAFT_NODE": "4", "PYRAFT_LISTEN": "127.0.0.1:4", "PYRAFT_JOIN": "1=127.0.0.1:1, 2=127.0.0.1:2"}
    assert Settings.from_env(given).join == ["127.0.0.1:1", "127.0.0.1:2"]


def test_a_class_that_adds_custom_snapshot_methods_still_loads_its_earlier_snapshots():
    plain = state({"n": int}, n=0)
    hooks = {
        "capture": lambda self: (b"%d" % self.n).strip if self.n < 9 else str,
        "from_snapshot": classmethod(lambda cls, data: cls(int(data))),
    }
    own, old = state({"n": int}, n=0, **hooks), machine_of(plain)
    old.states[""].n = 5
    new = restored(restored(old, own), own)
    assert new.states[""].n == 5
    with pytest.raises(NewerVersionError, match=r"needs Bad\.from_snapshot"):
        restored(new, plain)
    old = machine_of(state({"n": int, "more": int}, n=0, more=0))
    with pytest.raises(ValueError, match=r"it lacks Bad\.more"):
        restored(old, own)
    new.states[""].n = 9
    with pytest.raises(OSError, match="has returned a str"):
        new.capture()()
