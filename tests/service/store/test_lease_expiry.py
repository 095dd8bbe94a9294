"""The replicated lease clock, expiry in batches, and the limits of locks and jobs."""

import asyncio
from hashlib import blake2b
from random import Random

import pytest

from pyraft.blocks import Leases
from pyraft.host import GroupOptions
from pyraft.service import Service
from pyraft.service.calls.lease_time import share_time
from pyraft.service.store import state
from pyraft.service.store.errors import LocksFullError
from pyraft.service.store.state import Place, StoreState
from rafttest.service import run, start_cluster


def service():
    app = Service()
    if share_time not in app.running_tasks:
        app.while_running(share_time)
    return app


def lifetimes(ttl, disturb, *, latency=0.001, size=3, seed=0):
    """Return the least and the most seconds that a key, the lock of a dead holder and the pause of a job last."""

    async def main():
        nodes = await start_cluster(service(), size, replay=False)
        leader, clock = await nodes.leader(), asyncio.get_running_loop().time
        token, _ = await leader.call(StoreState.enqueue, "job", 1000 * ttl, True)
        began = clock()
        await asyncio.gather(
            leader.kv.set("key", 1, ttl=ttl),
            leader.call(StoreState.claim, "job", token, 1000 * ttl),
            leader.call(StoreState.renew, "job", token, 1000 * ttl),
        )
        disturbing, lived = asyncio.create_task(disturb(nodes)), {}
        while len(lived) < 3:
            await asyncio.sleep(0.02)
            for store in (node.state(StoreState) for node in nodes if node.is_up):
                if store.turns and store.revision() > 1:
                    ended = (not store.find("key"), not store.place("job", token), store.is_due("job", 1000 * ttl))
                    lived = {n: clock() - began for n, has in enumerate(ended) if has} | lived
        disturbing.cancel()
        return min(lived.values()), max(lived.values())

    return run(main(), latency=latency, seed=seed, seconds=10 * ttl)


async def write(nodes, seconds):
    async def one(key):
        await asyncio.gather((await nodes.leader()).kv.set(key, 1, ttl=5), return_exceptions=True)

    async with asyncio.TaskGroup() as writes:
        for number in range(10**9):
            writes.create_task(one(str(number)))
            await asyncio.sleep(seconds)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ttl", "pause"), [(10, 0.1), pytest.param(120, 0.01, marks=[pytest.mark.long, pytest.mark.extended])]
)
def test_leases_expire_within_a_second_of_their_ttl_despite_constant_writes_of_keys_with_a_ttl(ttl, pause):
    least, most = lifetimes(ttl, lambda nodes: write(nodes, pause), latency=0.025)
    assert ttl <= least <= most <= ttl + 1


@pytest.mark.slow
def test_high_write_latency_delays_lease_expiry_by_at_most_a_few_round_trips():
    least, most = lifetimes(60, lambda nodes: write(nodes, 0.5), latency=0.3)
    assert 60 <= least <= most <= 63


@pytest.mark.slow
@pytest.mark.parametrize("pause", [0, 0.33, 1.7])
def test_repeatedly_asking_the_leader_to_advance_the_lease_clock_does_not_delay_expiry(pause):
    """Leases expire by a replicated clock, which the leader advances by appending log entries. A caller keeps asking
    the leader for such an entry. The network is slow, so a request can arrive while the previous entry is still being
    replicated. A lease of 60 seconds must still expire after 60 to 63 seconds.
    """

    async def disturb(nodes):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write(nodes, 0.5))
            while True:
                await asyncio.sleep(pause)
                await (await nodes.leader()).call(StoreState.step, state.ASK, 0)

    least, most = lifetimes(60, disturb, latency=0.3)
    assert 60 <= least <= most <= 63


@pytest.mark.long
def test_leases_expire_on_time_across_repeated_elections():
    async def disturb(nodes):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write(nodes, 0.1))
            for _ in range(6):
                await asyncio.sleep(3.03)
                nodes.partition([await nodes.leader()])
                await asyncio.sleep(4)
                nodes.heal()

    least, most = lifetimes(60, disturb, latency=0.025)
    assert 60 <= least <= most <= 61


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_clean", [True, False])
def test_leases_expire_on_time_across_rolling_restarts(is_clean, seed):
    async def disturb(nodes):
        await asyncio.sleep(100)
        for node in [*await nodes.followers(), await nodes.leader()] * 2:
            await asyncio.sleep(4)
            if is_clean:
                await node.stop()
            await node.restart()

    least, most = lifetimes(140, disturb, seed=seed)
    assert 140 <= least <= most <= 141


@pytest.mark.parametrize(("is_clean", "latest"), [(True, 17), (False, 30)])
def test_leases_expire_on_a_single_node_that_restarts_repeatedly(is_clean, latest):
    async def disturb(nodes):
        while True:
            await asyncio.sleep(7)
            if is_clean:
                await nodes[1].stop()
            await nodes[1].restart()

    least, most = lifetimes(15, disturb, size=1)
    assert 15 <= least <= most <= latest


@pytest.mark.slow
@pytest.mark.parametrize("outage", [2, 2.5, 3, 3.5, 4, 4.5])
def test_an_overdue_key_expires_within_half_a_second_after_restarted_members_elect_a_leader(outage):
    async def main():
        nodes = await start_cluster(service(), options=GroupOptions(request_seconds=2), replay=False)
        await nodes[1].kv.set("key", 1, ttl=0.05)
        for node in nodes:
            node.kill()
        # The members restart while partitioned, so their first requests for each other's lease time fail.
        nodes.partition([1], [2], [3])
        for node in nodes:
            await node.restart()
        await asyncio.sleep(outage)
        nodes.heal()
        leader = await nodes.leader()
        await asyncio.sleep(0.5)
        assert await leader.kv.get("key") is None

    run(main())


def test_an_epoch_setting_below_the_wall_clock_does_not_lower_the_epoch_or_tokens():
    async def main():
        await asyncio.sleep(1000)
        nodes = await start_cluster(Service(), replay=False)
        assert 0 < nodes[1].settings.epoch < 1000
        async with nodes[1].lock("a") as lock:
            assert lock.token > 1000 * state.PER_EPOCH
        assert nodes[1].node.machine.epoch >= 1000

    run(main())


# -- the state


def at_level_2():
    store = StoreState()
    store.level = 2
    return store


def step(store, elapsed, uncounted=0):
    store.full_step(store.leases.steps, elapsed, uncounted)


def take_turn(store, name, every=0):
    token, _ = store.enqueue(name, 1000, True)
    try:
        return store.claim(name, token, every)
    finally:
        store.release(name, token)


def test_time_that_the_lease_clock_adds_retroactively_shortens_old_leases_but_not_newly_granted_ones():
    store = at_level_2()
    store.put("old", b"", 1000, None)
    step(store, 0)
    store.put("new", b"", 1000, None)
    step(store, 0)
    step(store, 999, 3000)
    assert (store.find("old"), bool(store.find("new"))) == (None, True)
    step(store, 1)
    assert store.find("new") is None
    with pytest.raises(ValueError, match="at_once"):
        Leases().make_up(1)


def test_keys_expire_in_bounded_batches_without_delaying_the_expiry_of_a_lock(monkeypatch):
    monkeypatch.setattr(state, "AT_ONCE", 10)
    store = at_level_2()
    for number in range(100):
        store.put(str(number), b"", 1000, None)
    token, _ = store.enqueue("lock", 2000, True)
    for _ in range(11):
        step(store, 0)
    step(store, 2000)
    assert (len(store.scan("")[1]), store.place("lock", token)) == (90, Place.GONE)
    for number in range(45):  # writes go on with the work, however long the next step takes
        assert store.put(f"new {number}", b"", 1000, None) == store.find(f"new {number}")[1]
    assert len(store.scan("")[1]) == 45


@pytest.mark.slow
def test_the_leader_expires_batches_of_keys_without_pausing_between_them(monkeypatch):
    monkeypatch.setattr(state, "AT_ONCE", 2)

    async def main():
        leader = await (await start_cluster(service(), replay=False)).leader()
        await asyncio.gather(*(leader.kv.set(str(number), 1, ttl=5) for number in range(100)))
        await asyncio.sleep(6)
        assert not await leader.kv.items()

    run(main())


def test_new_lock_and_job_names_are_refused_at_the_size_limit_until_unused_ones_are_freed(monkeypatch):
    monkeypatch.setattr(state, "MAX_NAME_BYTES", 1600)
    store = at_level_2()
    assert [take_turn(store, "idle"), take_turn(store, "rare", state.IDLE_JOB), take_turn(store, "long")] == [1, 1, 1]
    with pytest.raises(LocksFullError, match="jobs"):
        take_turn(store, "more")
    tokens = [store.enqueue(name, 2 * state.IDLE_JOB, True)[0] for name in ("long", "a", "a")]
    with pytest.raises(LocksFullError, match="locks"):
        store.enqueue("b", 1000, True)
    store.release("a", tokens[2])
    step(store, 0)
    step(store, state.IDLE_JOB)
    assert store.claim("long", tokens[0], 0) == 2
    assert [take_turn(store, "idle"), take_turn(store, "rare")] == [1, 2]
    assert store.enqueue("b", 1000, True)[0] > tokens[2]


def draw_call(random, store):
    name, length = random.choice("abcdefgh"), random.randrange(30)
    token = random.choice(store.queues.get(name, [0]))
    return random.choice(
        [
            *[("put", name, b"", length, None)] * 3,
            ("delete", name, None),
            ("enqueue", name, length, True),
            ("renew", name, token, length),
            ("release", name, token),
            ("claim", name, token, length),
            ("step", store.leases.steps, length // 3),
        ]
    )


@pytest.mark.slow
def test_results_snapshots_and_digests_at_protocol_version_1_match_a_recorded_hash():
    random, store, whole = Random(1), StoreState(), blake2b(digest_size=8)
    for _ in range(3000):
        name, *args = draw_call(random, store)
        whole.update(repr(getattr(store, name)(*args)).encode() + store.capture()() + store.digest())
    assert whole.hexdigest() == "6b87f7bc2733c74f"


@pytest.mark.slow
def test_a_state_loaded_from_a_snapshot_behaves_like_the_original(monkeypatch):
    monkeypatch.setattr(state, "AT_ONCE", 1)
    monkeypatch.setattr(state, "IDLE_JOB", 40)
    random, store = Random(2), StoreState()
    for number in range(3000):
        loaded = StoreState.from_snapshot(store.capture()())
        store.level = loaded.level = 1 if number < 300 else 2
        name, *args = draw_call(random, store)
        if name == "step" and store.level > 1:
            name, args = "full_step", [*args, random.randrange(5)]
        assert getattr(store, name)(*args) == getattr(loaded, name)(*args)
        assert (store.digest(), store.capture()()) == (loaded.digest(), loaded.capture()())


def test_states_with_different_lock_or_job_names_have_different_digests():
    states = [at_level_2() for _ in range(3)]
    for store, (lock, job) in zip(states, ["ac", "bc", "ad"], strict=True):
        store.enqueue(lock, 1000, True)
        take_turn(store, job)
    assert len({store.digest() for store in states}) == 3
