"""Client frames: what clients and a node say to each other, as bytes. docs/contributing/wire.md describes them.

    requests   session u64 | low u64 | (number u64 | kind u8 | length u32 | data)*
    answers    (number u64 | code u8 | length u32 | data)*

They are frames as `pyraft.host.net.frames` has them, with kinds of their own: a client that connects to the port for
nodes, or a node to that for clients, is refused by name.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from pyraft.host.net.frames import BATCH_BYTES, MAGIC, FrameError, encode_frame

PROTOCOL: Final = 1

FRAME_REQUESTS: Final = 1024
"""The most requests, or answers, in a frame."""
APPLIED_BUT: Final = b"it was applied, but "
"""The beginning of the text of APPLIED, which releases up to 0.3 send as REFUSED."""
MAX_ANSWER_BYTES: Final = 16 * 2**20
"""The longest answer to one request."""
MAX_WAITS: Final = 32_768
"""The most WAITs that a node holds for one client."""
MAX_GROUP_BYTES: Final = 1000
"""The longest name of a group in a hello."""

_HELLO: Final = Struct("!8sH")
_WELCOME: Final = Struct("!8sHQIII")
_REQUESTS: Final = Struct("!QQ")
_ITEM: Final = Struct("!QBI")
_LEADER: Final = Struct("!Q")

REQUEST_OVERHEAD: Final = 1 + _REQUESTS.size + _ITEM.size
"""A frame with one request is so much longer than its data, as `length` counts."""
LONGEST_ANSWERS: Final = 1 + _ITEM.size + MAX_ANSWER_BYTES + BATCH_BYTES
"""The longest frame that a node sends to a client, as `length` counts."""


class ClientKind(IntEnum):
    """Kinds of frames. REFUSED, PING and PONG are those between nodes."""

    HELLO = 32
    WELCOME = 33
    REQUESTS = 34
    ANSWERS = 35


class Ask(IntEnum):
    """Kinds of requests."""

    REGISTER = 1
    """The client wants a session. No data."""
    PROPOSE = 2
    """The state machines are to apply the data; in a session, if the frame names one, it counts once."""
    READ = 3
    """The application is to answer the data, and to show everything that was acknowledged before."""
    WAIT = 4
    """As READ, but the application may hold it until it has news. It is outside the window. A node that does not know
    it, or holds no reads, answers REFUSED."""


class Code(IntEnum):
    """Kinds of answers."""

    DONE = 0
    """The data is the reply; that to REGISTER is the session, in 8 bytes."""
    NOT_SERVED = 1
    """It has no effect, and never will; the data says why."""
    UNKNOWN = 2
    """It may have taken effect, or may yet; the data says why nobody knows."""
    NOT_LEADER = 3
    """Another node serves it: its id in 8 bytes, 0 if unknown, and its address for clients, if it has said one."""
    SESSION_EXPIRED = 4
    """The group does not know the session, or has forgotten the reply."""
    REFUSED = 5
    """Asking again does not help; the data says why. So it is with all higher codes: see `pyraft.host.net.refusals`."""
    APPLIED = 6
    """The proposal was applied, but its reply is too long to be sent."""
    TOO_LONG = 7
    ARGUMENT = 8
    VERSION = 9
    NO_SPACE = 10


class Numbered(NamedTuple):
    """A request or an answer: its number, its Ask or Code, its data."""

    number: int
    kind: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Welcome:
    """Says which node answers, and what a client may have under way there: requests, their bytes, and the longest."""

    node: int
    requests: int
    bytes: int
    request_bytes: int


def encode_client_hello(group: str) -> bytes:
    """Return the first frame of a client that looks for `group`; an empty name is that of whatever is served."""
    return encode_frame(ClientKind.HELLO, _HELLO.pack(MAGIC, PROTOCOL) + group.encode())


def decode_client_hello(body: bytes) -> str:
    """Read the body of a HELLO: the name of the group."""
    _check_protocol(body)
    name = body[_HELLO.size :]
    try:
        if len(name) <= MAX_GROUP_BYTES:
            return name.decode()
    except UnicodeDecodeError:
        pass
    raise FrameError(f"expected the name of a group, got {name[:60]!a}")


def encode_welcome(welcome: Welcome) -> bytes:
    """Return the answer to a HELLO."""
    window = [min(number, 2**32 - 1) for number in (welcome.requests, welcome.bytes, welcome.request_bytes)]
    return encode_frame(ClientKind.WELCOME, _WELCOME.pack(MAGIC, PROTOCOL, welcome.node, *window))


def decode_welcome(body: bytes) -> Welcome:
    """Read the body of a WELCOME."""
    _check_protocol(body)
    if len(body) != _WELCOME.size:
        raise FrameError(f"expected a welcome of {_WELCOME.size} bytes, got {len(body)}")
    _, _, node, requests, size, longest = _WELCOME.unpack(body)
    if not requests or not size:
        raise FrameError("expected a window for at least one request, got none")
    return Welcome(node, requests, size, longest)


def _check_protocol(body: bytes) -> None:
    if len(body) < _HELLO.size or body[: len(MAGIC)] != MAGIC:
        raise FrameError(f"expected the hello of a client or its answer, got {body[:20]!a}")
    version = _HELLO.unpack_from(body)[1]
    if version != PROTOCOL:
        raise FrameError(
            f"one side speaks client protocol {PROTOCOL} and the other {version}: run releases that speak the same"
        )


def encode_requests(session: int, low: int, requests: Sequence[Numbered]) -> bytes:
    """Return a REQUESTS. `low`: the least number that the client still waits for."""
    return encode_frame(ClientKind.REQUESTS, _REQUESTS.pack(session, low) + _join(requests))


def decode_requests(body: bytes) -> tuple[int, int, list[Numbered]]:
    """Read the body of a REQUESTS: session, low, and the requests."""
    if len(body) < _REQUESTS.size:
        raise FrameError(f"expected a session and requests, got {len(body)} bytes")
    session, low = _REQUESTS.unpack_from(body)
    return session, low, _split(body, _REQUESTS.size)


def encode_answers(answers: Sequence[Numbered]) -> bytes:
    """Return an ANSWERS."""
    return encode_frame(ClientKind.ANSWERS, _join(answers))


def decode_answers(body: bytes) -> list[Numbered]:
    """Read the body of an ANSWERS."""
    return _split(body, 0)


def encode_leader(leader: int, address: str) -> bytes:
    """Return the data of a NOT_LEADER."""
    return _LEADER.pack(leader) + address.encode()


def decode_leader(data: bytes) -> tuple[int, str]:
    """Read the data of a NOT_LEADER."""
    if len(data) < _LEADER.size:
        raise FrameError(f"expected the id of a leader, got {len(data)} bytes")
    return _LEADER.unpack_from(data)[0], data[_LEADER.size :].decode(errors="replace")


def _join(items: Sequence[Numbered]) -> bytes:
    pack = _ITEM.pack
    pieces: list[bytes] = []
    for number, kind, data in items:
        pieces += (pack(number, kind, len(data)), data)
    return b"".join(pieces)


def _split(body: bytes, at: int) -> list[Numbered]:
    """Return what is in `body` from `at` on: at least one, each whole."""
    found: list[Numbered] = []
    end = len(body)
    unpack, head = _ITEM.unpack_from, _ITEM.size
    new = tuple.__new__  # a named tuple in a third of the time
    while at + head <= end and len(found) < FRAME_REQUESTS:
        number, kind, length = unpack(body, at)
        at += head + length
        found.append(new(Numbered, (number, kind, body[at - length : at])))
    if at != end or not found:
        raise FrameError(f"expected 1 to {FRAME_REQUESTS} requests or answers, each whole, got {end} bytes")
    return found
