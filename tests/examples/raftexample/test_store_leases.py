"""The state machine's leases and the transactions of format 7."""

from copy import deepcopy
from cProfile import Profile
from random import Random

import pytest

from examples.raftexample.api import check_command
from examples.raftexample.store import (
    Outcome,
    Reply,
    Store,
    advance_revision,
    command,
    delete,
    first_format,
    if_absent,
    if_present,
    put,
    raise_format,
)
from examples.raftexample.store.commands import (
    Limit,
    Result,
    branched,
    delete_prefix,
    get,
    otherwise,
    put_leased,
    results_in,
    set_mark,
)
from examples.raftexample.store.contents import PAIR_BYTES
from examples.raftexample.store.leases import LEASE_BYTES, MAX_ID, STEP, Action, lease_command
from pyraft.host import Request


def apply(store, data):
    (reply,) = store.apply([Request(1, 1, data)])
    return Reply.decode(reply), list(results_in(reply))


def store_at(format=7, **options):
    store = Store(**options)
    apply(store, raise_format(format))
    return store


def grant(id, ttl):
    return lease_command(Action.GRANT, id, ttl)


def copy_of(store):
    copy = Store()
    copy.install(store.capture()())
    return copy


def fill(store, keys, lease=0):
    for begin in range(0, len(keys), 128):
        items = [put_leased(key, b"", lease) if lease else put(key, b"") for key in keys[begin : begin + 128]]
        assert apply(store, branched(*items))[0].outcome == Outcome.DONE


def refusal(store, data):
    """Return the outcome and its detail, and check that nothing has changed."""
    before = store.capture()()
    reply, results = apply(store, data)
    assert (store.capture()() == before, results) == (True, [])
    return reply.outcome, reply.failed


class Model:
    """The rules, written plainly. A key has (value, revision, lease), and a lease [ttl, steps until it ends]."""

    def __init__(self):
        self.keys, self.leases, self.revision, self.changes = {}, {}, 1, {}

    def renew(self, id, ttl):
        self.leases[id] = [ttl, 2 * ttl + 2]

    def end(self, id):
        del self.leases[id]
        self._commit({key: pair for key, pair in self.keys.items() if pair[2] != id})

    def step(self):
        for id, lease in sorted(self.leases.items()):
            lease[1] -= 1
            if not lease[1]:
                self.end(id)

    def run(self, operations):
        """Return the results, or None if a lease is missing."""
        keys, results = deepcopy(self.keys), []
        for make, key, *more in operations:
            if make is get:
                results.append(Result(key, *keys.get(key, ())))
            elif make is delete:
                keys.pop(key, None)
            elif make is delete_prefix:
                below = sorted(one for one in keys if one.startswith(key))
                first = below[: more[0] or None]
                keys = {one: pair for one, pair in keys.items() if one not in first}
                results.append(Result(deleted=len(first), has_more=first != below))
            elif make is put_leased and more[1] not in self.leases:
                return None
            else:
                keys[key] = (more[0], self.revision + 1, more[1] if make is put_leased else 0)
        self._commit(keys)
        return results

    def _commit(self, keys):
        if keys != self.keys:
            self.revision += 1
            changed = [key for key in keys | self.keys if keys.get(key) != self.keys.get(key)]
            self.changes |= {(self.revision, key): keys[key][0] if key in keys else None for key in changed}
            self.keys = keys


KEYS = [b"a", b"a/1", b"a/2", b"a/3", b"b/1", b"b/2", b"\xff"]


def draw_branch(random):
    prefixes = random.sample([b"a", b"a/", b"b/"], random.choice([0, 0, 0, 1, 2]))
    operations = [(delete_prefix, prefix, random.choice([0, 1, 2])) for prefix in prefixes]
    operations += [(get, random.choice(KEYS)) for _ in range(random.randrange(3))]
    for key in random.sample(KEYS, random.randrange(4)):
        value = random.randbytes(random.choice([0, 3, 600]))
        writes = [(put, key, value), *[(put_leased, key, value, random.randint(1, 3))] * 3]
        operations.append(random.choice([(delete, key), *([] if key.startswith(tuple(prefixes)) else writes)]))
    random.shuffle(operations)
    return operations


def items_of(operations):
    return [make(*arguments) for make, *arguments in operations]


def play(random, model):
    """Draw a command and apply it to the model. Return it with its outcome, detail and results."""
    id, key = random.randint(1, 3), random.choice(KEYS)
    match random.choices(["grant", "renew", "revoke", "step", "put", "transact"], [4, 2, 1, 5, 2, 8])[0]:
        case "grant":
            free, ttl = next(one for one in range(id, 1000) if one not in model.leases), random.randint(1, 3)
            model.renew(free, ttl)
            return grant(id, ttl), Outcome.DONE, 0, [Result(revision=ttl, lease=free)]
        case "renew" | "revoke" as action if id not in model.leases:
            return lease_command(Action[action.upper()], id), Outcome.NO_LEASE, 0, []
        case "renew":
            model.renew(id, ttl := model.leases[id][0])
            return lease_command(Action.RENEW, id), Outcome.DONE, 0, [Result(revision=ttl, lease=id)]
        case "revoke":
            model.end(id)
            return lease_command(Action.REVOKE, id), Outcome.DONE, 0, []
        case "step":
            model.step()
            return STEP, Outcome.DONE, 0, []
        case "put":
            return command(put(key, b"plain")), Outcome.DONE, 0, model.run([(put, key, b"plain")])
    condition = random.choice([if_absent, if_present])
    first, second = draw_branch(random), random.choice([None, draw_branch(random)])
    data = branched(condition(key), *items_of(first), *([] if second is None else [otherwise(*items_of(second))]))
    holds = (key in model.keys) == (condition is if_present)
    if not holds and second is None:
        return data, Outcome.CONDITION_FAILED, 0, []
    results = model.run(first if holds else second)
    return (data, Outcome.NO_LEASE, 0, []) if results is None else (data, Outcome.DONE, not holds, results)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_store_and_a_member_that_installs_its_snapshots_follow_the_model(seed):
    random, model, store, member = Random(seed), Model(), store_at(), store_at()
    for _ in range(250):
        data, *expected = play(random, model)
        reply, results = apply(store, data)
        assert [reply.outcome, reply.failed, results] == expected
        assert apply(member, data) == (reply, results)
        if random.random() < 0.1:
            member = copy_of(member)
        size = sum(PAIR_BYTES + len(key) + len(pair[0]) for key, pair in model.keys.items())
        for one in (store, member):
            pairs = {key: (*pair[:2], one.leases.of_key.get(key, 0)) for key, pair in one.copy_pairs()[1].items()}
            assert (one.revision, pairs, one.leases.by_id.keys()) == (model.revision, model.keys, model.leases.keys())
            assert one.size == size + LEASE_BYTES * len(model.leases)
        assert (member.digest(), member.capture()()) == (store.digest(), store.capture()())
    assert {(revision, key): value for revision, key, value in member.changes(2, 10**6)} == model.changes


def test_digest_tells_leases_and_their_keys_apart():
    histories = [
        [command(put(b"a", b""))],
        *([grant(id, ttl), command(put(b"a", b""))] for id, ttl in ((1, 5), (2, 5), (1, 6))),
        *([grant(1, 5), grant(2, 5), branched(put_leased(b"a", b"", id))] for id in (1, 2)),
        [grant(1, 5), grant(2, 5), command(put(b"a", b""))],
        [grant(1, 5), command(put(b"a", b"")), STEP],
        [set_mark(5), command(put(b"a", b""))],
    ]
    stores = [store_at() for _ in histories]
    for store, history in zip(stores, histories, strict=True):
        store.apply([Request(1, 1, data) for data in history])
    assert len({store.digest() for store in stores}) == len(histories)


def test_snapshot_has_the_leases_of_the_moment_of_its_capture_and_is_refused_if_cut_among_them():
    store, copy = store_at(), Store()
    apply(store, grant(1, 5))
    fill(store, [b"a", b"b"], lease=1)
    encode, digest = store.capture(), store.digest()
    apply(store, lease_command(Action.REVOKE, 1))
    copy.install(data := encode())
    assert copy.digest() == digest
    for end in range(data.index(b"b", 90)):
        with pytest.raises(ValueError, match="snapshot"):
            Store().install(data[:end])


NEW_COMMANDS = [grant(1, 5), lease_command(Action.REVOKE, 1), STEP, set_mark(5), branched(put(b"a", b""))]


@pytest.mark.parametrize("data", NEW_COMMANDS)
def test_new_command_is_nonsense_below_format_7_and_is_refused_at_the_stream_port(data):
    store = store_at(6)
    before = store.capture()()
    assert store.apply([Request(1, 1, data)]) == [first_format.NONSENSE]
    assert store.capture()() == before
    with pytest.raises(ValueError, match="expected a command"):
        check_command(data)


@pytest.mark.parametrize(
    "data",
    [
        *map(command, [get(b"a"), put_leased(b"a", b"", 1), delete_prefix(b"a"), otherwise(put(b"a", b""))]),
        branched(otherwise(get(b"a")), otherwise(get(b"a"))),
        branched(otherwise(if_absent(b"a"))),
        branched(put(b"a/1", b""), delete_prefix(b"a/")),
        branched(otherwise(put_leased(b"a", b"", 1), delete(b"a"))),
        branched(*[get(b"a")] * 64, otherwise(*[get(b"a")] * 65)),
        *(grant(id, ttl) for id, ttl in ((0, 1), (MAX_ID + 1, 1), (1, 0), (1, 2**63))),
        STEP + b"\0",
        set_mark(5) + b"\0",
        STEP.replace(b"\x04", b"\x09"),
    ],
    ids=lambda data: data[:12].hex(),
)
def test_malformed_command_is_nonsense(data):
    assert refusal(store_at(), data) == (Outcome.NONSENSE, 0)


def test_grant_of_a_used_id_takes_the_next_one_that_json_can_hold():
    store = store_at()
    assert [apply(store, grant(MAX_ID, 1))[1][0].lease for _ in range(3)] == [MAX_ID, 1, 2]


def test_store_keeps_its_first_mark_also_in_a_snapshot():
    store = store_at()
    for mark in (5, 7):
        apply(store, set_mark(mark))
    assert (copy_of(store).mark, store.revision) == (5, 1)


def test_full_store_grants_no_lease_and_still_renews_and_ends_them():
    store = store_at(max_bytes=LEASE_BYTES + 1)
    apply(store, grant(1, 1))
    assert refusal(store, grant(2, 1)) == refusal(store, branched(put_leased(b"a", b"", 1))) == (Outcome.FULL, 0)
    for data in (lease_command(Action.RENEW, 1), lease_command(Action.REVOKE, 1), grant(2, 1)):
        assert apply(store, data)[0].outcome == Outcome.DONE


def test_skipping_revisions_starts_the_time_of_leases_anew():
    store = store_at()
    apply(store, grant(1, 1))
    for data in (STEP, STEP, STEP, advance_revision(100), STEP, STEP, STEP):
        apply(store, data)
        assert 1 in store.leases.by_id
    apply(store, STEP)
    assert not store.leases.by_id


@pytest.mark.slow
@pytest.mark.parametrize(("count", "length"), [(10_000, 8), (512, 4096)], ids=["by number", "by size"])
def test_one_revision_deletes_and_one_lease_holds_keys_up_to_the_limit(count, length):
    store, keys = store_at(), [b"k%0*d" % (length - 1, number) for number in range(count + 1)]
    apply(store, grant(1, 5))
    fill(store, keys[:-1], lease=1)
    assert refusal(store, branched(put(b"a", b""), put_leased(keys[-1], b"", 1))) == (Outcome.TOO_LARGE, Limit.ATTACHED)
    assert apply(store, branched(put_leased(keys[-1], b"", 1), put(keys[0], b"")))[0].outcome == Outcome.DONE
    for operations in ([delete_prefix(b"k")], [delete_prefix(b"k", count), delete(keys[-1])]):
        assert refusal(store, branched(put(b"a", b""), *operations)) == (Outcome.TOO_LARGE, Limit.DELETED)
    for data, left in ((branched(delete_prefix(b"k", count)), keys[-1]), (lease_command(Action.REVOKE, 1), keys[0])):
        copy = copy_of(store)
        revision = apply(copy, data)[0].revision
        assert (list(copy.copy_pairs()[1]), len(copy.changes(revision, 1))) == ([left], count)


def test_transaction_reads_values_up_to_the_limit():
    store = store_at()
    apply(store, command(put(b"half", bytes(1 << 19))))
    assert len(apply(store, branched(get(b"half"), get(b"half")))[1]) == 2
    data = branched(put(b"a", b"1"), get(b"half"), get(b"half"), get(b"a"))
    assert refusal(store, data) == (Outcome.TOO_LARGE, Limit.READ)


def test_leases_that_one_step_has_no_time_for_end_with_the_next_also_after_a_snapshot(monkeypatch):
    monkeypatch.setattr("examples.raftexample.store.leases._ENDED_A_STEP", 4)
    store, left = store_at(), []
    for id in range(1, 6):
        apply(store, grant(id, 1))
        fill(store, [b"%d" % id], lease=id)
    for _ in range(6):
        apply(store, STEP)
        store = copy_of(store)
        left.append(len(store))
    assert left == [5, 5, 5, 3, 1, 0]


def test_expired_leases_end_in_the_order_of_their_ids_unless_they_are_renewed_or_revoked_first(monkeypatch):
    monkeypatch.setattr("examples.raftexample.store.leases._ENDED_A_STEP", 2)
    store = store_at()
    for id, ttl in (9, 1), (7, 1), (8, 1), (5, 1), (6, 1), (4, 1), (1, 2):
        apply(store, grant(id, ttl))
        fill(store, [b"%d" % id], lease=id)
    first = store.revision + 1
    for data in (*[STEP] * 4, lease_command(Action.RENEW, 5), lease_command(Action.REVOKE, 7), *[STEP] * 5):
        apply(store, data)
    assert [int(key) for _, key, _ in store.changes(first, 99)] == [4, 7, 6, 1, 8, 5, 9]


def test_work_of_a_step_does_not_grow_with_the_leases_that_begin_or_wait(monkeypatch):
    monkeypatch.setattr("examples.raftexample.store.leases._ENDED_A_STEP", 10)

    def most_calls(count):
        store, most = store_at(), 0
        for id in range(1, count + 1):
            apply(store, grant(id, 1))
        for _ in range(6):
            with Profile() as profile:
                apply(store, STEP)
            most = max(most, sum(entry.callcount for entry in profile.getstats()))
        assert len(store.leases.by_id) == count - 30
        return most

    assert most_calls(800) < 1.2 * most_calls(40)
