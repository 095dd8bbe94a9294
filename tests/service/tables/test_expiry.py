"""A write changes the expiry of a key only if the program says so, or has not read the key."""

import asyncio
from contextvars import copy_context
from dataclasses import dataclass, replace

import pytest

from pyraft.service import KEEP, ConflictError, Service, Table, VersionError
from pyraft.service.server import node as node_module
from pyraft.service.statemachine.protocol_versions import LEVELS
from rafttest.service import cluster, run, start_cluster


@dataclass
class Login:
    visits: int


logins = Table("logins/", Login)
either = pytest.mark.parametrize("pick", [lambda nodes: nodes[1], lambda nodes: nodes.client()], ids=["node", "client"])
UNCHANGED, KEPT, PERMANENT, RENEWED = (0, 10), (1, 10), (1, None), (1, 20)


async def fate(app):
    """Return the visits of the key "a" now, and after how many seconds since its first write it is gone."""
    visits = (await app.table(logins).get("a")).visits
    for seconds, pause in ((6, 2), (10, 3), (20, 10)):
        await asyncio.sleep(pause)
        if await app.table(logins).get("a") is None:
            return visits, seconds
    return visits, None


def with_an_expiring_key(test, pick=lambda nodes: nodes[1]):
    """Run `test(app)` when the key "a" has four of its ten seconds left. Return the key's fate."""

    async def main():
        app = pick(await start_cluster(Service(), size=1, replay=False))
        await app.table(logins).set("a", Login(0), ttl=10)
        await asyncio.sleep(6)
        await test(app)
        return await fate(app)

    return run(main())


async def perform(tx, steps):
    for step in steps:
        if step == "get":
            await tx.get(logins, "a")
        elif step == "items":
            await tx.items(logins)
        elif step == "page before":
            tx.set(logins, "0", Login(0))
            await tx.items(logins, limit=1)
        elif step == "delete":
            tx.delete(logins, "a")
        else:
            tx.set(logins, "a", Login(1), **({} if step == "set" else {"ttl": step}))


@either
@pytest.mark.parametrize(
    "steps",
    [("get", "set"), ("items", "set"), ("get", "delete", "set"), ("get", KEEP, "set"), (10, "get", "set")],
    ids=str,
)
def test_a_transaction_that_reads_an_expiring_key_and_writes_it_without_a_ttl_has_no_effect(steps, pick):
    async def test(app):
        with pytest.raises(ValueError, match=r"'logins/a'.*ttl=KEEP.*ttl=None"):
            await app.transact(perform, steps)

    assert with_an_expiring_key(test, pick) == UNCHANGED


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        (("get", KEEP), KEPT),
        (("items", KEEP), KEPT),
        ((KEEP,), KEPT),
        (("get", "delete", KEEP), KEPT),
        (("get", "set", KEEP), KEPT),
        (("get", None), PERMANENT),
        (("get", None, "set"), PERMANENT),
        (("get", None, KEEP), PERMANENT),
        (("set",), PERMANENT),
        (("set", "get", "set"), PERMANENT),
        (("page before", "set"), PERMANENT),
        (("get", 10), RENEWED),
        ((10, KEEP), RENEWED),
    ],
    ids=str,
)
def test_the_last_stated_ttl_decides_when_a_key_expires(steps, expected):
    assert with_an_expiring_key(lambda app: app.transact(perform, steps)) == expected


@either
@pytest.mark.parametrize(("keywords", "expected"), [({"ttl": KEEP}, KEPT), ({}, PERMANENT)])
@pytest.mark.parametrize("through", ["kv", "table"])
def test_a_single_conditional_write_keeps_the_expiry_only_if_asked_to(through, keywords, expected, pick):
    async def test(app):
        keys, key = (app.kv, "logins/a") if through == "kv" else (app.table(logins), "a")
        revision = (await keys.find(key)).revision
        await keys.set(key, Login(1), if_revision=revision, **keywords)
        with pytest.raises(ConflictError):
            await keys.set(key, Login(2), if_revision=revision, **keywords)

    assert with_an_expiring_key(test, pick) == expected


def test_a_key_that_gets_a_ttl_after_the_read_is_not_made_permanent():
    async def test(app):
        await app.table(logins).set("a", Login(0))
        outside, rivals = copy_context(), [app.table(logins).set("a", Login(0), ttl=4)]

        async def visit(tx):
            await perform(tx, ("get", "set"))
            if rivals:
                await asyncio.create_task(rivals.pop(), context=outside)

        with pytest.raises(ValueError, match="ttl=KEEP"):
            await app.transact(visit)

    assert with_an_expiring_key(test) == UNCHANGED


def test_a_kept_expiry_survives_a_restart_of_all_nodes():
    async def main():
        nodes = await start_cluster(Service(), replay=False)
        await nodes[1].table(logins).set("a", Login(0), ttl=30)
        await nodes[2].transact(perform, ("get", KEEP))
        await nodes[3].kv.set("new", 1, ttl=KEEP)
        for node in nodes:
            node.kill()
        await asyncio.gather(*(node.restart() for node in nodes))
        assert await nodes.client().kv.items() == {"logins/a": {"visits": 1}, "new": 1}
        await asyncio.sleep(35)
        assert await nodes[2].kv.items() == {"new": 1}

    run(main())


@either
def test_at_protocol_version_3_keep_is_refused_for_a_key_that_may_expire(pick, monkeypatch):
    raise_level = node_module.raise_level
    monkeypatch.setattr(node_module, "raise_level", lambda group, is_new: raise_level(group, is_new=False))
    monkeypatch.setattr(cluster, "LEVELS", replace(LEVELS, newest=3))

    async def main():
        nodes = await start_cluster(Service(), size=1, replay=False)
        app = pick(nodes)
        await app.transact(perform, ("get", KEEP))  # The key is known not to expire.
        await app.table(logins).set("a", Login(0), ttl=10)
        with pytest.raises(ValueError, match="ttl=None"):
            await app.transact(perform, ("get", "set"))
        for call in (app.transact(perform, ("get", KEEP)), app.kv.set("logins/a", Login(2), ttl=KEEP)):
            with pytest.raises(VersionError, match=r"ttl=KEEP.*pyraft upgrade"):
                await call
        assert await app.table(logins).get("a") == Login(0)
        await nodes[1].upgrade()
        await asyncio.sleep(6)
        await app.transact(perform, ("get", KEEP))
        assert await fate(app) == KEPT

    run(main())
