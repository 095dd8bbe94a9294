"""History: the log of a virtual cluster, kept so that `rafttest.determinism` can replay it in other processes."""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, partial
from typing import IO, NamedTuple

from pyraft.host import NewerVersionError, Request
from pyraft.host.support import FailedRequestError
from pyraft.service import State
from pyraft.service.api import STATES
from pyraft.service.statemachine.capabilities import PROGRAM, Program
from pyraft.service.statemachine.envelope import ENVELOPE, unwrap
from pyraft.service.statemachine.machine import BEGIN, Machine
from pyraft.service.statemachine.protocol_versions import LEVELS
from pyraft.service.statemachine.schema import Schema
from pyraft.service.statemachine.snapshots import Encoded, UnfitError
from rafttest.determinism import DeterminismError, NotImportableError, check_replay


class _Code(NamedTuple):
    """The arguments of a `Service` that determine how it applies calls."""

    cls: type[State]
    same_effect_as: tuple[str, ...]
    no_effect: tuple[str, ...]

    @classmethod
    def of(cls, schema: Schema) -> _Code:
        return cls(schema.classes[""], tuple(schema.same_effect_as), tuple(schema.no_effect))


@dataclass
class _Stretch:
    """The requests that one version of the code has applied without a gap, after the `snapshot` at index `first`."""

    snapshot: bytes = b""
    first: int = 0
    last: int = 0
    entries: dict[int, list[Request]] = field(default_factory=dict)


class History:
    """The requests that any node has applied, and the code that has applied them."""

    def __init__(self) -> None:
        self.entries: dict[int, list[Request]] = {}
        self._stretches: dict[_Code, tuple[Schema, list[_Stretch]]] = {}
        self._newest: Schema | None = None

    def machine(self, schema: Schema) -> Machine:
        """Return a new state machine that records the requests it applies in this history."""
        if self._newest is None or schema.versions.newest >= self._newest.versions.newest:
            self._newest = schema
        return _Recording(schema, self, self._stretches.setdefault(_Code.of(schema), (schema, [_Stretch()]))[1])

    def check(self) -> None:
        """Replay each request with the code that has applied it, and raise DeterminismError if the replays disagree.

        Earlier code is left out if it cannot be imported, as when the test has replaced its module.
        """
        for code, (schema, stretches) in self._stretches.items():
            try:
                _check(code, schema, [one for one in stretches if one.entries])
            except NotImportableError:
                if self._newest is not None and code.cls is self._newest.classes[""]:
                    raise


def _check(code: _Code, schema: Schema, stretches: list[_Stretch]) -> None:
    for stretch in stretches:
        requests = [request for index in sorted(stretch.entries) for request in stretch.entries[index]]
        make = partial(_machine, code, schema.program, stretch.snapshot)
        check_replay(make, code.cls, requests, describe=partial(_describe, schema), snapshots=True)
    if stretches and code.cls is not State:
        names = sorted({name for parts in schema.program.code.values() for name in parts})
        requests = [Request(index, 1, name.encode()) for index, name in enumerate(names, 1)]
        try:
            check_replay(partial(_Hashes, code), code.cls, requests, describe=lambda name: f"<{name.decode()}>")
        except DeterminismError as error:
            name = str(error).partition("<")[2].partition(">")[0]
            raise DeterminismError(
                f"{name} differs between processes, so real nodes would refuse the commands that use it: sort what "
                "you build from a set, or pass the name to Service in no_effect=[...]"
            ) from None


class _Recording(Machine):
    """A state machine that records its successfully applied requests in a History."""

    def __init__(self, schema: Schema, history: History, stretches: list[_Stretch]) -> None:
        super().__init__(schema)
        self._history = history
        self._stretches = stretches
        self._stretch = stretches[0]
        self._last: list[Request] = []
        """The requests of the latest entry. After a failed request, the entry's remainder arrives in later calls."""

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        try:
            replies = super().apply(requests)
        except FailedRequestError as failure:
            self._record(requests[: len(failure.replies)])
            raise
        self._record(requests)
        return replies

    def skip(self, request: Request) -> bytes:
        self._stretch.last = max(self._stretch.last, request.index)
        return super().skip(request)

    def _install(self, open: Callable[[], IO[bytes]], size: int) -> None:
        super()._install(open, size)
        covering = (
            one for one in self._stretches if one.first <= self.index <= one.last and (one.last or one.snapshot)
        )
        if (stretch := next(covering, None)) is None:
            with open() as file:
                self._stretches.append(stretch := _Stretch(file.read(), self.index, self.index))
        self._stretch = stretch

    def _record(self, requests: Sequence[Request]) -> None:
        stretch = self._stretch
        for request in requests:
            if not self._last or self._last[0].index != request.index:
                self._last = []
            self._last.append(request)
            stretch.last = max(stretch.last, request.index)
            for entries in (self._history.entries, stretch.entries):
                if len(self._last) > len(entries.get(request.index, ())):
                    entries[request.index] = self._last


class _Hashes:
    """A state machine that replies to a name with the hashes that this process has for it."""

    def __init__(self, code: _Code) -> None:
        self._parts = _schema(code).program.code.values()

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        return [b"".join(parts.get(one.data.decode(), b"") for parts in self._parts) for one in requests]


class _Strict(Machine):
    """A state machine that digests its entire state, and rejects lossy snapshots at every protocol version."""

    def digest(self, *, is_whole: bool = True) -> bytes:
        return super().digest(is_whole=is_whole)

    def _check_snapshot(self, encoded: Encoded, level: int) -> str:
        if encoded.loss:
            raise UnfitError(f"a snapshot would change the state: {encoded.loss}")
        return ""


@cache
def _schema(code: _Code) -> Schema:
    return Schema(code.cls, STATES, code.same_effect_as, code.no_effect)


def _machine(code: _Code, program: Program, snapshot: bytes) -> Machine:
    """Return a machine that takes its code for `program`, since pytest compiles `assert` in its own way."""
    machine = _Strict(_schema(code))
    machine._own = program
    if snapshot:
        machine.install(snapshot)
    return machine


def _describe(schema: Schema, data: bytes) -> str:
    """Describe an encoded request for an error message, usually as a method call."""
    if data.startswith(BEGIN):
        return "the bootstrap (the defaults and the migrations)"
    if data.startswith((PROGRAM, LEVELS.prefix)):
        return "the start (the defaults)"
    data = unwrap(data)[1] if data.startswith(ENVELOPE) else data
    with suppress(NewerVersionError):
        if (version := schema.versions.requested(data)) is not None:
            return f"the upgrade to version {version}"
        method = schema.method_of(data)
        return f"{method.title}({', '.join(map(reprlib.repr, method.arguments(data)))})"
    return reprlib.repr(data)
