"""raftexample's state machine: its agreement with a plain model, its determinism and its limits."""

from __future__ import annotations

import copy
import struct
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from examples.raftexample.api import MAX_VALUE_BYTES, check_command
from examples.raftexample.store import (
    Event,
    Found,
    HistoryLostError,
    Outcome,
    Reply,
    Store,
    command,
    delete,
    if_absent,
    if_present,
    if_revision,
    if_value,
    put,
    raise_format,
)
from examples.raftexample.store.contents import FIRST_REVISION, PAIR_BYTES
from pyraft.blocks import history
from pyraft.host import Request

KEYS = st.sampled_from([b"", b"a", b"aa", b"ab", b"a\xff", b"b", b"\xff", b"\xff\xff"])
VALUES = st.binary(max_size=3)


def apply(store: Store, *commands: bytes) -> list[Reply]:
    replies = store.apply([Request(index, 1, data) for index, data in enumerate(commands, 1)])
    return [Reply.decode(reply) for reply in replies]


def everything(store: Store) -> list[Found]:
    return store.scan(b"", None, 1000, 1 << 20).found


@dataclass
class Model:
    """The store as its description says: a dict, and all changes since the beginning."""

    revision: int = FIRST_REVISION
    values: dict[bytes, tuple[bytes, int]] = field(default_factory=dict)
    events: list[Event] = field(default_factory=list)

    def carry_out(self, conditions: list[tuple[str, bytes, int, bytes]], writes: dict[bytes, bytes | None]) -> Reply:
        for place, (kind, key, revision, expected) in enumerate(conditions):
            now = self.values.get(key)
            holds = {
                "absent": now is None,
                "present": now is not None,
                "revision": now is not None and now[1] == revision,
                "value": now is not None and now[0] == expected,
            }
            if not holds[kind]:
                return Reply(Outcome.CONDITION_FAILED, now[1] if now else 0, place)
        changes = [(key, value) for key, value in writes.items() if value is not None or key in self.values]
        self.revision += bool(changes)
        for key, value in changes:
            self.events.append((self.revision, key, value))
            if value is None:
                del self.values[key]
            else:
                self.values[key] = (value, self.revision)
        return Reply(Outcome.DONE, self.revision)


CONDITIONS = st.lists(
    st.tuples(st.sampled_from(["absent", "present", "revision", "value"]), KEYS, st.integers(1, 12), VALUES), max_size=2
)
COMMANDS = st.lists(st.tuples(CONDITIONS, st.dictionaries(KEYS, st.none() | VALUES, max_size=3)), max_size=30)


def encoded(conditions: list[tuple[str, bytes, int, bytes]], writes: dict[bytes, bytes | None]) -> bytes:
    items = []
    for kind, key, revision, value in conditions:
        items += {
            "absent": [if_absent(key)],
            "present": [if_present(key)],
            "revision": [if_revision(key, revision)],
            "value": [if_value(key, value)],
        }[kind]
    return command(*items, *(delete(key) if value is None else put(key, value) for key, value in writes.items()))


@given(COMMANDS, st.integers(0, 30), KEYS, st.integers(1, 4))
def test_store_matches_a_reference_model_on_random_commands_across_a_snapshot_restore(
    commands: list[tuple[list[tuple[str, bytes, int, bytes]], dict[bytes, bytes | None]]],
    moved_at: int,
    prefix: bytes,
    page: int,
) -> None:
    store, model = Store(), Model()
    for number, (conditions, writes) in enumerate(commands):
        if number == moved_at:
            encode, store = store.capture(), Store()
            store.install(encode())
        if conditions or writes:
            assert apply(store, encoded(conditions, writes)) == [model.carry_out(conditions, writes)]
    assert (store.revision, len(store)) == (model.revision, len(model.values))
    expected = [Found(key, *model.values[key]) for key in sorted(model.values)]
    assert everything(store) == expected
    assert store.changes(FIRST_REVISION + 1, 1000) == model.events
    pages, after = [], None
    while True:
        some = store.scan(prefix, after, page, 1 << 20)
        pages += some.found
        if some.is_last:
            break
        after = some.found[-1].key
    assert pages == [found for found in expected if found.key.startswith(prefix)]
    assert store.size == sum(PAIR_BYTES + len(found.key) + len(found.value) for found in expected)


@given(COMMANDS)
def test_equal_stores_have_equal_digests(
    commands: list[tuple[list[tuple[str, bytes, int, bytes]], dict[bytes, bytes | None]]],
) -> None:
    store = Store()
    apply(store, *(encoded(conditions, writes) for conditions, writes in commands if conditions or writes))
    digest, capture = store.digest(), store.capture()
    apply(store, command(put(b"another key", b"")))
    assert store.digest() != digest
    apply(store, command(delete(b"another key")))
    assert store.digest() != digest, "its revision is another one"
    store.install(capture())
    assert store.digest() == digest


def test_paged_scan_plus_later_changes_equals_the_current_state() -> None:
    """Keys are written and deleted between the pages of a scan, so each page shows a different revision.

    Replaying all changes since the scan began on top of those pages must give the store's current contents.
    """
    store = Store()
    apply(store, *(command(put(b"%03d" % number, b"old")) for number in range(100)))
    since = store.revision + 1
    seen: dict[bytes, bytes] = {}
    after, is_last = None, False
    while not is_last:
        _, found, is_last = store.scan(b"", after, 7, 1 << 20)
        seen |= {key: value for key, value, _ in found}
        after = found[-1].key
        number = len(seen)
        apply(store, command(put(b"%03d" % (number // 2), b"new"), delete(b"%03d" % (99 - number // 3))))
    for _, key, value in store.changes(since, 1000):
        if value is None:
            seen.pop(key, None)
        else:
            seen[key] = value
    assert seen == {key: value for key, value, _ in everything(store)}


def test_scan_page_ends_at_the_byte_limit() -> None:
    store = Store()
    apply(store, *(command(put(b"%d" % number, b"x" * 99)) for number in range(5)))
    page = store.scan(b"", None, 1000, 150)
    assert ([found.key for found in page.found], page.is_last) == ([b"0", b"1"], False)


def test_history_is_bounded_and_reports_its_oldest_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "MAX_EVENTS", 10)
    monkeypatch.setattr(history, "MAX_BYTES", 100)
    store = Store()
    apply(store, *(command(put(b"a%d" % number, b""), put(b"b%d" % number, b"")) for number in range(20)))
    oldest = store.oldest_change
    assert [event[0] for event in store.changes(oldest, 1000)] == [
        revision for revision in range(oldest, 22) for _ in "ab"
    ]
    assert 22 - oldest >= 2
    assert [event[0] for event in store.changes(oldest, 1)] == [oldest] * 2, "whole revisions"
    with pytest.raises(HistoryLostError, match=f"begins with revision {oldest}; read the keys again"):
        store.changes(oldest - 1, 1)
    apply(store, command(put(b"large", b"x" * 200)), command(put(b"small", b"")))
    assert [key for _, key, _ in store.changes(store.oldest_change, 10)][-1] == b"small"
    assert store.changes(store.revision + 5, 10) == []


NONSENSE = {
    "no items": command(),
    "cut in a head": command(put(b"key", b"value"))[:5],
    "cut in a value": command(put(b"key", b"value"))[:-1],
    "more than the item": command(put(b"key", b"value")) + b"x",
    "an unknown kind": command(b"\x09" + bytes(8)),
    "kind 0": command(b"\x00" + bytes(8)),
    "a key written twice": command(put(b"key", b"1"), delete(b"key")),
    "a condition after a write": command(put(b"key", b"1"), if_absent(b"other")),
    "a deletion with a value": command(b"\x06" + struct.pack(">II", 1, 1) + b"kv"),
    "a revision of one byte": command(b"\x03" + struct.pack(">II", 1, 1) + b"k1"),
    "too many items": command(*(put(b"%d" % number, b"") for number in range(129))),
}


@pytest.mark.parametrize("data", NONSENSE.values(), ids=NONSENSE)
def test_malformed_command_is_rejected_and_changes_nothing(data: bytes) -> None:
    store = Store()
    apply(store, command(put(b"key", b"value")))
    digest = store.digest()
    assert [reply.outcome for reply in apply(store, data)] == [Outcome.NONSENSE]
    assert store.digest() == digest


@given(st.binary(max_size=40))
def test_apply_returns_a_reply_for_arbitrary_command_bytes(data: bytes) -> None:
    assert len(Store().apply([Request(1, 1, data), Request(1, 1, command() + data)])) == 2


def test_full_store_refuses_growth_but_allows_overwrites_and_deletes() -> None:
    store = Store(max_bytes=3 * (PAIR_BYTES + 1 + 10))
    x = b"x" * 10
    steps = [
        (command(put(b"a", x)), Outcome.DONE),
        (command(put(b"b", x), put(b"c", x + b"x")), Outcome.FULL),
        (command(put(b"b", x), put(b"c", x)), Outcome.DONE),
        (command(put(b"d", b"")), Outcome.FULL),
        (command(put(b"a", b"y" * 10)), Outcome.DONE),
        (command(delete(b"a")), Outcome.DONE),
        (command(put(b"d", b"")), Outcome.DONE),
    ]
    assert [reply.outcome for reply in apply(store, *(data for data, _ in steps))] == [outcome for _, outcome in steps]


@pytest.mark.parametrize(
    "data",
    [b"", b"kv3\n", b"kv2\n", b"kv1\n\0\0\0", b"kv1\n\0\0\0\1\0\0\0\1k", b"kv2\n" + struct.pack(">QQQ", 2, 2, 1)],
    ids=["empty", "a later format", "no head", "old, cut in a head", "old, cut in a pair", "without its pairs"],
)
def test_malformed_snapshot_is_refused_and_changes_nothing(data: bytes) -> None:
    store = Store()
    apply(store, command(put(b"key", b"value")))
    with pytest.raises(ValueError, match="snapshot"):
        store.install(data)
    assert store.get(b"key") == (b"key", b"value", 2)


def test_replaying_a_log_in_the_oldest_store_format_gives_the_same_state_from_any_snapshot() -> None:
    def old(operation: int, key: bytes, value: bytes = b"") -> bytes:
        return struct.pack(">BI", operation, len(key)) + key + value

    commands = [old(1, b"a", b"1"), old(1, b"b", b"2"), old(2, b"a"), old(1, b"c", b"3"), old(1, b"b", b"4")]
    snapshots = [b"", b"a1", b"a1b2", b"b2", b"b2c3", b"c3b4"]
    stores = []
    for applied, pairs in enumerate(snapshots):
        store = Store()
        content = b"".join(struct.pack(">II", 1, 1) + pairs[at : at + 2] for at in range(0, len(pairs), 2))
        store.install(b"kv1\n" + content)
        assert set(store.apply([Request(1, 1, data) for data in commands[applied:]])) <= {b""}
        apply(store, command(if_revision(b"b", FIRST_REVISION), put(b"d", b"5")))
        stores.append((everything(store), store.digest(), store.size, store.changes(2, 10)))
    assert all(one == stores[0] for one in stores)
    assert stores[0][0] == [Found(b"b", b"4", 1), Found(b"c", b"3", 1), Found(b"d", b"5", 2)]
    assert Store(10).apply([Request(1, 1, old(1, b"key", b"value")), Request(1, 1, b"\x01")]) == [
        b"the store is full",
        b"expected a command of a key-value store",
    ]


@pytest.mark.parametrize(
    ("data", "is_allowed"),
    [
        pytest.param(command(put(b"a", b"1")), True, id="a put"),
        pytest.param(command(if_absent(b"a"), put(b"a", b"1"), delete(b"b")), True, id="a transaction"),
        pytest.param(command(put(b"", b"1")), False, id="an empty key"),
        pytest.param(command(put(b"a", bytes(MAX_VALUE_BYTES + 1))), False, id="a long value"),
        pytest.param(command(put(b"a", b"1"), put(b"a", b"2")), False, id="a key twice"),
        pytest.param(raise_format(4), False, id="another format"),
        pytest.param(b"\x01\0\0\0\x01a1", False, id="a command of the first version"),
        pytest.param(b"", False, id="nothing"),
    ],
)
def test_check_command_accepts_only_valid_client_writes(data: bytes, is_allowed: bool) -> None:
    if is_allowed:
        check_command(data)
    else:
        with pytest.raises(ValueError, match=r"expected|twice"):
            check_command(data)


def test_deep_copy_of_a_store_is_unaffected_by_later_writes_to_the_original():
    store = Store()
    store.apply([Request(1, 1, command(put(b"a", b"1")))])
    copied = copy.deepcopy(store)
    store.apply([Request(2, 1, command(put(b"a", b"2")))])
    assert (copied.get(b"a").value, store.get(b"a").value) == (b"1", b"2")
