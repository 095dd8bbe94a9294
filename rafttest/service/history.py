"""History: the log of a virtual cluster, kept so that `rafttest.determinism` can replay it in other processes."""

from __future__ import annotations

import reprlib
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from pyraft.host import NewerVersionError, Request
from pyraft.host.support import FailedRequestError
from pyraft.service import State
from pyraft.service.api import STATES
from pyraft.service.statemachine.capabilities import PROGRAM
from pyraft.service.statemachine.machine import BEGIN, Machine
from pyraft.service.statemachine.protocol_versions import LEVELS
from pyraft.service.statemachine.schema import Schema
from pyraft.service.statemachine.snapshots import Encoded, UnfitError
from rafttest.determinism import check_replay


class History:
    """The requests that any node has applied, and the schema of the newest application version that has run."""

    def __init__(self) -> None:
        self.entries: dict[int, list[Request]] = {}
        self._schema: Schema | None = None

    def machine(self, schema: Schema) -> Machine:
        """Return a new state machine that records the requests it applies in this history."""
        if self._schema is None or schema.versions.newest >= self._schema.versions.newest:
            self._schema = schema
        return _Recording(schema, self)

    def check(self) -> None:
        """Replay the recorded requests, and raise DeterminismError if the replays disagree."""
        if (schema := self._schema) is not None:
            cls = schema.classes[""]
            requests = [request for index in sorted(self.entries) for request in self.entries[index]]
            check_replay(partial(_machine, cls), cls, requests, describe=partial(_describe, schema), snapshots=True)


class _Recording(Machine):
    """A state machine that records its successfully applied requests in a History."""

    def __init__(self, schema: Schema, history: History) -> None:
        super().__init__(schema)
        self._history = history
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

    def _record(self, requests: Sequence[Request]) -> None:
        entries = self._history.entries
        for request in requests:
            if not self._last or self._last[0].index != request.index:
                self._last = []
            self._last.append(request)
            if len(self._last) > len(entries.get(request.index, ())):
                entries[request.index] = self._last


class _Strict(Machine):
    """A state machine that digests its entire state, and rejects lossy snapshots at every protocol version."""

    def digest(self, *, is_whole: bool = True) -> bytes:
        return super().digest(is_whole=is_whole)

    def _check_snapshot(self, encoded: Encoded, level: int) -> str:
        if encoded.loss:
            raise UnfitError(f"a snapshot would change the state: {encoded.loss}")
        return ""


_SCHEMAS: dict[type[State], Schema] = {}


def _machine(cls: type[State]) -> Machine:
    if cls not in _SCHEMAS:
        _SCHEMAS[cls] = Schema(cls, STATES)
    return _Strict(_SCHEMAS[cls])


def _describe(schema: Schema, data: bytes) -> str:
    """Describe an encoded request for an error message, usually as a method call."""
    if data.startswith(BEGIN):
        return "the bootstrap (the defaults and the migrations)"
    if data.startswith((PROGRAM, LEVELS.prefix)):
        return "the start (the defaults)"
    with suppress(NewerVersionError):
        if (version := schema.versions.requested(data)) is not None:
            return f"the upgrade to version {version}"
        method = schema.method_of(data)
        return f"{method.title}({', '.join(map(reprlib.repr, method.arguments(data)))})"
    return reprlib.repr(data)
