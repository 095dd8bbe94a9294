"""A shard group's state machine: operations, sessions, scans and snapshots. Moves: test_moves_by_seed."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from examples.shardkv.levels import LEVELS
from examples.shardkv.shard import Shard, machine
from examples.shardkv.shard.commands import Code, Kind, Operation, Order, Reply, Step
from examples.shardkv.shard.machine import Found
from examples.shardkv.shard.operations import MAX_KEY_BYTES, MAX_VALUE_BYTES
from examples.shardkv.shard.questions import answer, ask_scan, ask_value, decode_found
from examples.shardkv.shard.records import ALL_BUCKETS, PAGE_BYTES, Page, Records
from examples.shardkv.shard.sessions import MAX_REPLIES, MAX_SESSIONS
from examples.shardkv.slots import SLOTS, slot_of
from pyraft.host import GroupOptions, Request

KEY = b"{a}"
SLOT = slot_of(KEY)


def give(shard: Shard, command: Operation | Order) -> Reply:
    (reply,) = shard.apply([Request(1, 1, command.encode())])
    return Reply.decode(reply)


def owning(*slots: int) -> Shard:
    """A group that was given `slots`, empty."""
    shard = Shard()
    for slot in slots:
        give(shard, Order(Step.PREPARE, slot, 1))
        give(shard, Order(Step.OWN, slot, 1, Records().total()))
    return shard


@pytest.mark.parametrize(
    ("operations", "replies", "value"),
    [
        pytest.param([(Kind.PUT, b"1"), (Kind.PUT, b"2")], [b"", b""], b"2", id="put"),
        pytest.param([(Kind.ADD, b"5"), (Kind.ADD, b"-7")], [b"5", b"-2"], b"-2", id="add"),
        pytest.param([(Kind.APPEND, b"ab"), (Kind.APPEND, b"c")], [b"2", b"3"], b"abc", id="append"),
        pytest.param([(Kind.DELETE, b""), (Kind.PUT, b""), (Kind.DELETE, b"")], [b"0", b"", b"1"], None, id="delete"),
    ],
)
def test_writes_update_the_value_and_add_returns_the_sum_append_the_length_and_delete_the_count(
    operations: list[tuple[Kind, bytes]], replies: list[bytes], value: bytes | None
) -> None:
    shard = owning(SLOT)
    assert [give(shard, Operation(kind, KEY, argument)) for kind, argument in operations] == [
        Reply(Code.DONE, reply) for reply in replies
    ]
    assert shard.get(KEY) == (Reply(Code.ABSENT) if value is None else Reply(Code.DONE, value))


def test_shard_over_its_size_limit_accepts_only_writes_that_do_not_grow_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """A shard group can exceed its size limit by inheriting data from a group that leaves the cluster.

    It must then still accept overwrites that need no more space.
    """
    shard = owning(SLOT)
    give(shard, Operation(Kind.PUT, KEY, b"10"))
    monkeypatch.setattr(machine, "MAX_BYTES", shard.size() - 10)
    assert give(shard, Operation(Kind.ADD, KEY, b"5")) == Reply(Code.DONE, b"15")
    assert give(shard, Operation(Kind.PUT, KEY, b"16")).code is Code.DONE
    assert give(shard, Operation(Kind.PUT, KEY, b"160")).code is Code.TOO_LARGE
    assert give(shard, Operation(Kind.PUT, KEY + b"new", b"")).code is Code.TOO_LARGE


@pytest.mark.parametrize(
    ("operation", "code"),
    [
        pytest.param(Operation(Kind.ADD, KEY, b"1"), Code.NOT_A_NUMBER, id="adding to a text"),
        pytest.param(Operation(Kind.ADD, KEY + b"new", b"x"), Code.NOT_A_NUMBER, id="adding a text"),
        pytest.param(Operation(Kind.PUT, KEY, bytes(MAX_VALUE_BYTES + 1)), Code.TOO_LARGE, id="a long value"),
        pytest.param(Operation(Kind.PUT, KEY + bytes(MAX_KEY_BYTES), b"1"), Code.TOO_LARGE, id="a long key"),
        pytest.param(Operation(Kind.PUT, KEY, b"1", session=9, number=1), Code.SESSION_EXPIRED, id="unknown session"),
        pytest.param(Operation(Kind.PUT, b"", b"1"), Code.NONSENSE, id="no key"),
        pytest.param(Order(Step.FILL, SLOTS, 1), Code.NONSENSE, id="no slot"),
    ],
)
def test_refused_command_returns_its_error_code_and_leaves_the_shard_unchanged(
    operation: Operation | Order, code: Code
) -> None:
    shard = owning(SLOT)
    give(shard, Operation(Kind.PUT, KEY, b"text"))
    before = shard.digest()
    assert give(shard, operation).code is code
    assert shard.digest() == before


@pytest.mark.parametrize("data", [b"", b"\1", b"\2\2", b"\1\x63", b"\1\2" + bytes(9)], ids=bytes.hex)
def test_malformed_command_or_query_gets_an_error_reply(data: bytes) -> None:
    assert Shard().apply([Request(1, 1, data)]) == [Reply(Code.NONSENSE).encode()]
    assert answer(Shard(), data[1:]) == Reply(Code.NONSENSE).encode()


def orders() -> st.SearchStrategy[tuple[Step, int, bytes]]:
    """Steps of the last move or of a new one, as anybody may send them: also some that no mover makes."""
    keys = st.sampled_from([b"n", b"s" + (1).to_bytes(8), b"s", b"k" + KEY, b""])
    values = st.sampled_from([b"", b"1", bytes(16), bytes(17), (5).to_bytes(8), b"\xff" * 8, b"\xff" * 9])
    pages = st.lists(st.tuples(keys, values), max_size=3).map(lambda some: Page(ALL_BUCKETS, b"", b"", some).encode())
    data = st.sampled_from([b"", (2).to_bytes(8), b"\xff" * 9]) | pages
    return st.tuples(st.sampled_from(Step), st.integers(0, 1), data)


@given(st.lists(orders() | st.sampled_from(Kind), max_size=12))
@example([(Step.PREPARE, 1, b""), (Step.OWN, 0, b""), (Step.FREEZE, 1, b"\xff" * 9)])
@example(
    [(Step.PREPARE, 1, b""), (Step.FILL, 0, Page(ALL_BUCKETS, b"", b"", [(b"n", b"\xff" * 8)]).encode()), Kind.OPEN]
)
def test_random_commands_never_raise_and_the_state_survives_a_snapshot(
    sent: list[tuple[Step, int, bytes] | Kind],
) -> None:
    """A shard's state machine must apply any command without raising.

    An exception would stop every node of the Raft group, and again whenever a restart replays the command.
    """
    shard, copy = Shard(), Shard()
    for one in sent:
        if isinstance(one, Kind):
            give(shard, Order(Step.OWN, SLOT, shard.view(SLOT).epoch, shard.view(SLOT).total()))
            give(shard, Operation(one, KEY, b"1", session=one.value % 2, number=1))
            continue
        step, is_new, data = one
        view = shard.view(SLOT)
        give(shard, Order(step, SLOT, view.epoch + is_new, view.total() if step is Step.OWN else data))
        copy.install(shard.capture()())
        assert (copy.digest(), copy.size()) == (shard.digest(), shard.size())


def test_requests_that_move_a_slot_fit_max_request_bytes_even_with_the_largest_keys_and_values() -> None:
    shard = owning(SLOT)
    longest = [KEY.ljust(MAX_KEY_BYTES - 1, b"x") + last for last in (b"1", b"2")]
    few = [KEY + b"%d" % number for number in range(9)]
    for key in few:
        give(shard, Operation(Kind.PUT, key, bytes(PAGE_BYTES // len(few) - 10)))
    for key in longest:
        assert give(shard, Operation(Kind.PUT, key, bytes(MAX_VALUE_BYTES))).code is Code.DONE
    begin = b""
    sizes: list[int] = []
    while begin or not sizes:
        page = shard.page(SLOT, ALL_BUCKETS, begin)
        sizes.append(len(Order(Step.FILL, SLOT, 1, page.encode()).encode()))
        begin = page.end
    assert MAX_VALUE_BYTES + PAGE_BYTES < max(sizes) <= GroupOptions().max_request_bytes


def test_request_retried_in_a_session_is_applied_once() -> None:
    shard = owning(SLOT)
    session = int(give(shard, Operation(Kind.OPEN, KEY)).data)
    add = [Operation(Kind.ADD, KEY, b"1", session, number, low=1) for number in range(1, MAX_REPLIES + 2)]
    assert [give(shard, add[0]).data, give(shard, add[1]).data, give(shard, add[0]).data] == [b"1", b"2", b"1"]
    for one in add[2:]:
        give(shard, one)
    assert give(shard, add[0]).code is Code.REPLY_FORGOTTEN
    assert give(shard, add[1]).data == b"2"


def test_session_is_valid_only_in_the_slot_that_opened_it() -> None:
    """Each hash slot deduplicates writes by session id and request number. Two clients open sessions in different
    slots, and the first then writes to the second's slot with its own session id. That write must be refused. If both
    slots had issued the same id, it would use up a request number of the second client.
    """
    other = b"{b}"
    shard = owning(SLOT, slot_of(other))
    session, innocent = (int(give(shard, Operation(Kind.OPEN, key)).data) for key in (KEY, other))
    assert give(shard, Operation(Kind.PUT, other, b"mine", session, 1)).code is Code.SESSION_EXPIRED
    assert give(shard, Operation(Kind.PUT, other, b"x", innocent, 1)).code is Code.DONE


def test_least_recently_used_session_expires_at_the_session_limit_and_never_comes_back() -> None:
    shard = owning(SLOT)
    sessions = [int(give(shard, Operation(Kind.OPEN, KEY)).data) for _ in range(MAX_SESSIONS)]
    assert len({*sessions}) == MAX_SESSIONS
    give(shard, Operation(Kind.ADD, KEY, b"1", sessions[0], 1))
    give(shard, Operation(Kind.OPEN, KEY))
    assert give(shard, Operation(Kind.ADD, KEY, b"1", sessions[1], 1)).code is Code.SESSION_EXPIRED
    assert give(shard, Operation(Kind.ADD, KEY, b"1", sessions[0], 2)).data == b"2"
    assert int(give(shard, Operation(Kind.OPEN, KEY)).data) not in sessions
    assert give(shard, Operation(Kind.ADD, KEY, b"1", sessions[1], 1)).code is Code.SESSION_EXPIRED


def test_paged_scan_returns_matching_keys_in_slot_and_key_order() -> None:
    keys = sorted((b"user%d" % number for number in range(300)), key=lambda key: (slot_of(key), key))
    first, last = slot_of(keys[0]), slot_of(keys[-1])
    shard = owning(*range(first, last + 1))
    for key in (*keys, *(b"x" + key for key in keys)):
        if first <= slot_of(key) <= last:
            give(shard, Operation(Kind.PUT, key, key))
    found: list[bytes] = []
    slot, begin = first, b""
    while slot <= last:
        page = decode_found(Reply.decode(answer(shard, ask_scan(slot, begin, b"user", 7))).data)
        assert 0 < len(page.pairs) <= 7 or page.slot > last
        found += [key for key, _ in page.pairs]
        slot, begin = page.slot, page.key
    assert found == keys


def test_scan_stops_at_the_first_slot_that_the_shard_does_not_own() -> None:
    shard = owning(SLOT)
    give(shard, Operation(Kind.PUT, KEY, b"1"))
    assert shard.scan(SLOT, b"", b"", 10) == Found([(KEY, b"1")], SLOT + 1, b"")
    assert shard.scan(SLOT + 1, b"", b"", 10) == Reply(Code.NOT_HERE)


def test_captured_snapshot_is_unaffected_by_later_writes() -> None:
    shard = owning(SLOT)
    give(shard, Operation(Kind.PUT, KEY, b"then"))
    digest, encode = shard.digest(), shard.capture()
    give(shard, Operation(Kind.PUT, KEY, b"now"))
    copy = Shard()
    copy.install(encode())
    assert copy.digest() == digest != shard.digest()
    assert answer(copy, ask_value(KEY)) == Reply(Code.DONE, b"then").encode()


@pytest.mark.parametrize("cut", [4, 15, -1], ids=["in the head", "in a slot", "in a record"])
def test_truncated_snapshot_is_refused(cut: int) -> None:
    shard = owning(SLOT)
    give(shard, Operation(Kind.PUT, KEY, b"1"))
    with pytest.raises(ValueError, match=r"snapshot|cut short"):
        Shard().install(shard.capture()()[:cut])


def test_copying_records_in_pages_gives_an_equal_copy_even_if_pages_are_reordered_or_repeated() -> None:
    source, copy = Records(), Records()
    for number in range(100):
        source.put(b"%d" % number, bytes(PAGE_BYTES // 20))
        copy.put(b"old %d" % number, b"")
    pages = [source.page(ALL_BUCKETS, b"")]
    while pages[-1].end:
        pages.append(source.page(ALL_BUCKETS, pages[-1].end))
    assert len(pages) > 3
    for page in [*pages[::-1], pages[1]]:
        copy.replace(type(page).decode(page.encode()))
    assert copy.total() == source.total()
    assert (copy.size, len(copy)) == (source.size, 100)


@pytest.mark.parametrize("seed", range(3))
def test_equal_records_have_equal_checksums_regardless_of_their_history(seed: int) -> None:
    random, changed, contents = Random(seed), Records(), dict[bytes, bytes]()
    for _ in range(2000):
        key, value = b"%d" % random.randrange(600), b"%d" % random.randrange(100)
        if random.random() < 0.3:
            assert changed.delete(key) == (contents.pop(key, None) is not None)
        else:
            changed.put(key, value)
            contents[key] = value
        if random.random() < 0.01:
            changed.total()
    written = Records()
    for key, value in contents.items():
        written.put(key, value)
    assert (changed.sums(), changed.size) == (written.sums(), written.size)


def test_session_id_depends_on_the_clients_nonce_only_from_feature_level_3_on() -> None:
    def first_session(level, nonce):
        shard = owning(SLOT)
        shard.apply([Request(1, 1, LEVELS.request(level))])
        return int(give(shard, Operation(Kind.OPEN, KEY, nonce)).data)

    counted = SLOT << 48 | 1
    assert first_session(2, b"a") == first_session(3, b"") == counted
    numbers = {counted, first_session(3, b"a"), first_session(3, b"b")}
    assert [number >> 48 for number in numbers] == [SLOT] * 3
