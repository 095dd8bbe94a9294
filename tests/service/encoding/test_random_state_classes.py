"""Randomly generated state classes: a value is reported, with its field, exactly if encoding changes it."""

import json
import logging
import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest
from drawn_programs import is_same, load, programs
from hypothesis import HealthCheck, given, reject, settings

from pyraft.host import Request
from pyraft.service import ArgumentError, ResultError, Service
from pyraft.service.statemachine.machine import Machine, begin
from pyraft.service.statemachine.protocol_versions import LEVELS

sys.path.append(str(Path(__file__).parents[2] / "releases"))
from released_code import V0_3, start

EXAMPLES = settings().max_examples * 10 // 3  # 200 by default, and fewer in `.ci/run`
DRAWN = settings(max_examples=EXAMPLES, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
CHANGED = object()


def apply(machine, *log):
    return machine.apply([Request(1, 1, data) for data in log])


def started(text, level=2):
    module = load(text)
    try:
        machine = Machine(Service(module.Desk).schema)
    except TypeError:
        reject()
    apply(machine, begin("c", 1, 1), *[LEVELS.request(2)] * (level - 1))
    return module, machine


def call(machine, method, *args):
    found = machine.schema.find(method)
    request = found.encode(args, {})
    return found.result(machine.answer(request) if found.is_query else apply(machine, request)[0])


def after_the_trip(value, annotation):
    try:
        return msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=annotation)
    except Exception:
        return CHANGED


@contextmanager
def alarms():
    """Collect what is logged, and the errors of a call."""
    seen, handler = [], logging.Handler(logging.WARNING)
    handler.emit = lambda record: seen.append(record.getMessage())
    logging.getLogger("pyraft").addHandler(handler)
    try:
        yield seen
    except (ArgumentError, ResultError) as error:
        seen.append(str(error))
    finally:
        logging.getLogger("pyraft").removeHandler(handler)


@pytest.mark.slow
@DRAWN
@given(programs())
def test_a_snapshot_is_made_exactly_if_the_state_survives_a_round_trip(text):
    module, machine = started(text)
    call(machine, module.Desk.store)
    live = machine.states[""]
    if is_same(live, after_the_trip(live, module.Desk), is_exact=True):
        copy = Machine(machine.schema)
        copy.install(machine.capture()())
        assert is_same(copy.states[""], live, is_exact=True)
        assert (copy.digest(), copy.digest(is_whole=True)) == (machine.digest(), machine.digest(is_whole=True))
        assert not machine.snapshot_problem
    else:
        with pytest.raises(OSError, match=r"(Desk|\$)\.kept"):
            machine.capture()()
        assert "kept" in machine.snapshot_problem


@pytest.mark.slow
@DRAWN
@given(programs())
def test_a_call_warns_or_raises_exactly_if_serialization_changes_its_argument_or_result(text):
    module, machine = started(text)
    is_kept = is_same(module.make(), after_the_trip(module.make(), module.Desk.take.__annotations__["given"]))
    with alarms() as seen:
        call(machine, module.Desk.take, module.make())
    assert not seen if is_kept else re.search("given|has no field 'reason'", "".join(seen))
    with alarms() as seen:
        call(machine, module.Desk.give)
    assert not seen if is_kept else "result" in "".join(seen)


SEATS = """
from dataclasses import dataclass
from pyraft.service import State, command
@dataclass
class Seat:
    number: int
class Desk(State):
    seats: list[Seat] = []
    @command
    def store(self, count: int, marked: int) -> None:
        self.seats = [Seat(number) for number in range(count)]
        self.seats[marked].memo = "window"
"""


@pytest.mark.parametrize("count", [3, 600])
@pytest.mark.parametrize("marked", [0, 1, -1])
def test_an_undeclared_attribute_on_a_single_record_makes_the_snapshot_fail(count, marked):
    module, machine = started(SEATS)
    call(machine, module.Desk.store, count, marked)
    with pytest.raises(OSError, match=r"Desk\.seats\[\]\.memo does not come back"):
        machine.capture()()


JUDGE = """
import hashlib, json, logging, sys, types
from pyraft.host import Request
from pyraft.service import Service
from pyraft.service.machine import Machine, begin
logging.disable()
def judge(text):
    module = sys.modules["drawn"] = types.ModuleType("drawn")
    try:
        exec(text, vars(module))
        schema = Service(module.Desk).schema
    except Exception:
        return None
    machine = Machine(schema)
    machine.apply([Request(1, 1, begin("c", 1, 1)), Request(1, 1, schema.find(module.Desk.store).encode((), {}))])
    try:
        snapshot = hashlib.sha1(machine.capture()()).hexdigest()
    except OSError:
        snapshot = ""
    return [snapshot, machine.digest().hex()]
"""


@pytest.mark.long
def test_classes_accepted_by_release_0_3_keep_their_snapshot_bytes_at_protocol_version_1():
    serve = JUDGE + "for line in sys.stdin: print(json.dumps(judge(json.loads(line))), flush=True)"
    exec(JUDGE.replace("logging.disable()", "").replace(".machine import", ".statemachine.machine import"), today := {})
    with start(V0_3, ["-c", serve], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as release:

        @DRAWN
        @given(programs())
        def compare(text):
            print(json.dumps(text), file=release.stdin, flush=True)
            if (released := json.loads(release.stdout.readline())) is not None:
                assert today["judge"](text) == released

        compare()
