"""The format of the single file in a service's snapshot, which is streamed in chunks.

MAGIC | FORMAT | cluster, epoch, version, and the bytes of each state by name, as MessagePack
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass
from typing import IO, Final

from msgspec.msgpack import encode

from pyraft.host import NewerVersionError, SnapshotWriter
from pyraft.service.encoding.msgpack_stream import ARRAY, BYTES, MAP, Pieces, Reader, head
from pyraft.service.statemachine.method import FORMAT

NAME: Final = "state"
MAGIC: Final = b"pyraft service\n"
_FIELDS: Final = 4


class CapturedFile(Pieces):
    """A `pyraft.host.Capture` that writes the service's snapshot file."""

    def write(self, writer: SnapshotWriter) -> None:
        """Write the file into the snapshot, chunk by chunk."""
        with writer.open(NAME) as file:
            for piece in self:
                file.write(piece)

    def close(self) -> None:
        """Do nothing: this capture has no resources to release."""


def pieces_of(cluster: str, epoch: int, version: int, states: Mapping[str, bytes | Pieces]) -> Iterator[bytes]:
    """Yield the snapshot file in chunks. A streamed state is encoded twice, because its length comes first."""
    yield MAGIC + bytes((FORMAT,)) + head(ARRAY, _FIELDS) + encode(cluster) + encode(epoch) + encode(version)
    yield head(MAP, len(states))
    for name, state in states.items():
        pieces = [state] if isinstance(state, bytes) else state
        yield encode(name) + head(BYTES, sum(map(len, pieces)))
        yield from pieces


@dataclass(frozen=True, slots=True)
class Place:
    """The byte range of one state within the snapshot file."""

    open: Callable[[], IO[bytes]]
    start: int
    size: int

    def reader(self) -> Reader:
        """Return a reader of these bytes."""
        file = self.open()
        Reader(file, self.start).skip(self.start)
        return Reader(file, self.size)


def read(
    open: Callable[[], IO[bytes]], size: int, streamed: Container[str]
) -> tuple[str, int, int, dict[str, bytes], dict[str, Place]]:
    """Return the cluster, epoch and version, the bytes of the states not in `streamed`, and the others' byte ranges.

    Raises NewerVersionError, ValueError.
    """
    reader = Reader(open(), size)
    if size <= len(MAGIC) or reader.take(len(MAGIC)) != MAGIC:
        raise ValueError("these bytes are not a snapshot of a pyraft.service")
    if (format := reader.take(1)[0]) != FORMAT:
        raise NewerVersionError(f"expected a snapshot of format {FORMAT}, got {format}: use a newer pyraft")
    states: dict[str, bytes] = {}
    places: dict[str, Place] = {}
    try:
        if (fields := reader.length(ARRAY)) != _FIELDS:
            raise ValueError(f"it has {fields} fields")
        cluster, epoch, version = reader.text(), reader.integer(), reader.integer()
        for _ in range(reader.length(MAP)):
            name, length = reader.text(), reader.length(BYTES)
            if name in streamed:
                places[name] = Place(open, size - reader.left, length)
                reader.skip(length)
            else:
                states[name] = reader.take(length)
        if reader.left:
            raise ValueError(f"{reader.left} bytes follow its end")
    except ValueError as error:
        raise ValueError(f"the snapshot cannot be read: {error}") from None
    return cluster, epoch, version, states, places
