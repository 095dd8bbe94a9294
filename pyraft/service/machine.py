"""Machine: the states of a service as one state machine of the host.

    entry       a call (`pyraft.service.method`), an upgrade (`pyraft.host.Versions`), or
                BEGIN | cluster, epoch, version
    snapshot    MAGIC | FORMAT | cluster, epoch, version, and the bytes of each state by name, as MessagePack

BEGIN is logged once for each cluster that the state lives in: after the founding, and after each restore or
recovery. No call is proposed before it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any, Final

from msgspec.msgpack import Decoder, decode, encode

from pyraft.host import NewerVersionError, Request
from pyraft.service.levels import LEVELS
from pyraft.service.lost_fields import LostFields
from pyraft.service.method import FORMAT, failure
from pyraft.service.schema import Schema, has_hook, has_own_snapshot
from pyraft.service.state import State
from pyraft.service.value_types import NOT_ENCODED, Comparable

logger = logging.getLogger(__name__)

BEGIN: Final = b"\0"
MAGIC: Final = b"pyraft service\n"
_OWN: Final = "own"
"""The name of the user's state in a snapshot, in place of "", if its own `capture` has made the bytes."""


def begin(cluster: str, epoch: int, version: int) -> bytes:
    """Return the request that begins the state's life in a cluster. `version` counts only for a new state."""
    return BEGIN + encode((cluster, epoch, version))


@dataclass(slots=True)
class _Contents:
    """All that is replicated."""

    cluster: str
    epoch: int
    version: int
    states: dict[str, State]
    level: int = 1


class _Fields:
    """Snapshots and digests of a state, made of its fields."""

    def __init__(self, cls: type[State]) -> None:
        self.load = Decoder(cls).decode
        self._name = cls.__name__
        self._comparable = Comparable(cls)

    def capture(self, state: State) -> Callable[[], bytes]:
        """Encode the state. The function raises OSError if that could not be loaded again, so that the log is kept."""
        try:
            data, problem = encode(state), None
        except NOT_ENCODED as error:
            data, problem = b"", error

        def checked() -> bytes:
            try:
                if problem is not None:
                    raise problem
                self.load(data)
            except NOT_ENCODED as error:
                raise OSError(
                    f"the state does not fit the annotations of {self._name} ({error}); the log is kept, and grows "
                    "until the value or the annotation is corrected"
                ) from None
            return data

        return checked

    def digest(self, state: State) -> bytes:
        """Return the same bytes as a node that has loaded this state from a snapshot."""
        try:
            return encode(self._comparable.of(self.load(encode(state))))
        except NOT_ENCODED:  # the next snapshot reports it
            return b""


class _Own:
    """Snapshots of a state that makes them itself."""

    def __init__(self, cls: Any) -> None:
        self.load = cls.from_snapshot

    def capture(self, state: Any) -> Callable[[], bytes]:
        """See `State`."""
        encoder = state.capture()

        def checked() -> bytes:
            if not isinstance(data := encoder(), bytes | bytearray | memoryview):  # OSError: the log is kept
                raise OSError(f"the function of {type(state).__name__}.capture has returned a {type(data).__name__}")
            return bytes(data)

        return checked

    def digest(self, state: Any) -> bytes:
        """Return its snapshot."""
        return self.capture(state)()


class Machine:
    """A `pyraft.host.StateMachine` with versions and a digest."""

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.versions = schema.versions
        self.format_levels = LEVELS
        self.allows_loss = False
        self.on_programs: Callable[[], None] = lambda: None
        self.on_apply: Callable[[], None] = lambda: None
        """Called after requests were applied."""
        self._codecs = {
            name: _Own(cls) if has_own_snapshot(cls) else _Fields(cls) for name, cls in schema.classes.items()
        }
        self._contents = _Contents("", 0, 1, {name: self._load(name, None) for name in schema.classes})

    @property
    def version(self) -> int:
        """The version in force."""
        return self._contents.version

    @property
    def format_level(self) -> int:
        """The level in force."""
        return self._contents.level

    @property
    def cluster(self) -> str:
        """The id of the cluster in which the state has begun last; empty for a new state."""
        return self._contents.cluster

    @property
    def epoch(self) -> int:
        """A number that is higher in each cluster that the state has lived in."""
        return self._contents.epoch

    @property
    def states(self) -> dict[str, State]:
        """The states by name; that of the user is named ""."""
        return self._contents.states

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """See `StateMachine`. Raises what a command raises and does not declare; NewerVersionError."""
        replies = []
        states, by_head = self._contents.states, self.schema.by_head
        for request in requests:
            data = request.data
            try:  # `Schema.method_of`, without the cost of its call
                method = by_head[data[: 2 + data[1]]]
            except LookupError:
                method = None
            replies.append(self._control(data) if method is None else method.run(states[method.part], data))
        self.on_apply()
        return replies

    def _control(self, data: bytes) -> bytes:
        """Apply a request that is no call of a known method."""
        if data.startswith(BEGIN):
            self._begin(*decode(data[1:], type=tuple[str, int, int]))
        elif (version := self.versions.requested(data)) is not None:
            self._upgrade(version)
        elif (level := LEVELS.requested(data)) is not None:
            self._contents.level = max(level, self._contents.level)
            _tell_level(self._contents)
        else:
            self.schema.method_of(data)  # raises
        return b""

    def _begin(self, cluster: str, epoch: int, version: int) -> None:
        contents = self._contents
        if cluster == contents.cluster:
            return
        if not contents.cluster:
            self._upgrade(self.versions.check(version, "a cluster founded with"))
        contents.cluster, contents.epoch = cluster, max(contents.epoch + 1, epoch)
        for state in contents.states.values():
            if (hook := _hook(state, "begin_epoch")) is not None:
                hook(contents.epoch)

    def _upgrade(self, to: int) -> None:
        contents = self._contents
        for version, migrate in self.schema.migrations:
            if contents.version < version <= to:
                migrate(contents.states[""])
        contents.version = max(contents.version, to)

    def answer(self, request: bytes) -> bytes:
        """Return the reply to a query, from the state as it is. Raises ValueError if the request is no query."""
        method = self.schema.method_of(request)
        if not method.is_query:
            raise ValueError(f"{method.title} is a command here, and no query")
        try:
            return method.run(self._contents.states[method.part], request)
        except NewerVersionError:
            raise
        except Exception as error:
            logger.exception("the query %s has failed", method.title)
            return failure(f"has raised {type(error).__name__}, which it does not declare with raises=: {error}")

    def digest(self, *, is_whole: bool = False) -> bytes:
        """See `HasDigest`."""
        contents = self._contents
        whole = blake2b(encode((contents.cluster, contents.epoch, contents.version)), digest_size=16)
        for name, state in contents.states.items():
            own = _hook(state, "digest")
            whole.update(blake2b(self._codecs[name].digest(state) if own is None else own()).digest())
        return whole.digest()

    def capture(self) -> Callable[[], bytes]:
        """See `StateMachine`."""
        kept, users = replace(self._contents), _OWN if has_own_snapshot(self.schema.classes[""]) else ""
        encoders = {name: self._codecs[name].capture(state) for name, state in kept.states.items()}

        def encode_all() -> bytes:
            states = {name or users: encoder() for name, encoder in encoders.items()}
            if kept.level > 1:
                states["service"] = encode(kept.level)
            return MAGIC + bytes((FORMAT,)) + encode((kept.cluster, kept.epoch, kept.version, states))

        return encode_all

    def install(self, data: bytes) -> None:
        """See `StateMachine`. Raises NewerVersionError, ValueError."""
        if not data.startswith(MAGIC) or len(data) == len(MAGIC):
            raise ValueError("these bytes are no snapshot of a pyraft.service")
        if data[len(MAGIC)] != FORMAT:
            raise NewerVersionError(
                f"expected a snapshot of format {FORMAT}, got {data[len(MAGIC)]}: use a newer pyraft"
            )
        try:
            body = memoryview(data)[len(MAGIC) + 1 :]
            cluster, epoch, version, saved = decode(body, type=tuple[str, int, int, dict[str, bytes]])
        except NOT_ENCODED as error:
            raise ValueError(f"the snapshot cannot be read: {error}") from None
        self.versions.check(version)
        cls = self.schema.classes[""]
        if _OWN in saved:
            if not has_own_snapshot(cls):
                raise NewerVersionError(
                    f"the snapshot needs {cls.__name__}.from_snapshot: start the program that has it"
                )
            saved[""] = saved.pop(_OWN)
        elif "" in saved and has_own_snapshot(cls):
            saved[""] = _as_own_snapshot(cls, saved[""])
        level = decode(saved.pop("service", b"\1"))
        if unknown := sorted(saved.keys() - self._codecs.keys()):
            raise NewerVersionError(f"the snapshot has the parts {unknown}: use a newer pyraft")
        states = {name: self._load(name, saved.get(name)) for name in self._codecs}
        contents = _Contents(cluster, epoch, version, states, level)
        _tell_level(contents)
        self._contents = contents

    def _load(self, name: str, data: bytes | None) -> State:
        """Return a state from its snapshot, or a new one. That is decoded too, so a default of 0 becomes 0.0."""
        cls, codec = self.schema.classes[name], self._codecs[name]
        try:
            state: State = codec.load(codec.capture(cls())() if data is None else data)
        except NOT_ENCODED as error:
            raise ValueError(
                f"the snapshot does not fit {cls.__name__} ({error}): start the program that has made it. A field must "
                "keep its type; add a new one, and fill it in a @migration"
            ) from None
        if data is not None and not has_own_snapshot(cls):
            _check_fields(state, data)
        return state


def _as_own_snapshot(cls: type[State], data: bytes) -> bytes:
    """Convert a snapshot that was made of the fields, before the class had `capture`. Raises ValueError."""
    try:
        state = decode(data, type=cls)
        if not (losses := LostFields(cls).find(state, data)):
            return _Own(cls).capture(state)()
        problem = f"it lacks {losses[0].name}.{losses[0].dropped[0]}"
    except NOT_ENCODED as error:
        problem = str(error)
    raise ValueError(
        f"the snapshot was made of the fields, before {cls.__name__} had from_snapshot, and {problem}. Keep the old "
        "fields and types until each node has made a new snapshot"
    )


def _check_fields(state: State, data: bytes) -> None:
    """Raise ValueError if a field seems renamed. One that is only missing here is normal on a node that goes back."""
    for name, dropped, added, _ in LostFields(type(state)).find(state, data):
        if type(state) is State:
            raise ValueError(
                f"the snapshot has a state with the field {dropped[0]}, and this Service() was given no class, so data "
                "would be lost. Start the program that has made it, or choose another PYRAFT_DATA_DIR. To drop the "
                "fields, give the service an empty class derived from State"
            )
        if added:
            raise ValueError(
                f"the snapshot has {name}.{dropped[0]}, which this program lacks, and not {name}.{added[0]}, so data "
                f"would be lost. Put the field {dropped[0]} back; to move its data, copy it in a @migration"
            )
        logger.warning(
            "the snapshot has fields of %s that this program lacks, and their values are dropped: %s",
            name,
            ", ".join(dropped),
        )


def _tell_level(contents: _Contents) -> None:
    for name, state in contents.states.items():
        if name:
            state.level = contents.level  # type: ignore[attr-defined]


def _hook(state: State, name: str) -> Callable[..., Any] | None:
    return getattr(state, name) if has_hook(type(state), name) else None
