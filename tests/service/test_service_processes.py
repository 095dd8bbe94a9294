"""Services on real ports and disks: lifespan, `pyraft serve`, clients under threads and fork, and a restore."""

import asyncio
import os
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
import trustme
from shops import Order, Shop, Shop2, SoldOutError
from waiting import blocking_until

import pyraft.__main__
from pyraft.host import DataDirectoryError, TlsFiles
from pyraft.host.backup import save
from pyraft.host.recovery import recover
from pyraft.processes import Child, Supervisor, free_ports
from pyraft.service import AsyncClient, NotServedError, Service, Settings, SettingsError, VersionError, connect
from pyraft.service.calls.environment import WALL_CLOCK

HERE = Path(__file__).parent
PYRAFT = [sys.executable, "-m", "pyraft"]


def addresses(count):
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def local(tmp_path, **more):
    peers, clients = addresses(2)
    return Settings(data_dir=tmp_path / "data", listen=peers, client_listen=clients, tick_seconds=0.02, **more)


def environment(tmp_path, **more):
    variables = {"data_dir": tmp_path / f"data-{more.get('node', 1)}", "tick_seconds": 0.05, **more}
    path = os.pathsep.join(filter(None, [str(HERE), os.environ.get("PYTHONPATH")]))
    return {"PYTHONPATH": path, **{f"PYRAFT_{name.upper()}": str(value) for name, value in variables.items()}}


async def settled(service):
    """Wait for the election; a call alone gives up after five seconds."""
    async with asyncio.timeout(120):
        while True:
            with suppress(NotServedError):
                return await service.version()


@pytest.mark.slow
def test_a_service_keeps_its_state_across_restarts_and_refuses_a_second_start_or_loop(tmp_path):
    service = Service(Shop, settings=local(tmp_path))

    async def main(count):
        async with service.lifespan(None):
            await settled(service)
            assert await service.call(Shop.add, "tea") == count
            with pytest.raises(RuntimeError, match="runs already"):
                await service.start()
            with pytest.raises(DataDirectoryError, match=r"is locked by .* `pyraft serve module:app`"):
                await Service(Shop, settings=service.settings).start()
            with pytest.raises(RuntimeError, match="another event loop"):
                await asyncio.to_thread(asyncio.run, service.call(Shop.add, "tea"))
        with pytest.raises(NotServedError, match="does not run in this process"):
            await service.call(Shop.items)

    asyncio.run(main(1))
    asyncio.run(main(2))


@pytest.mark.long
def test_a_service_that_fails_to_start_leaves_nothing_open_and_can_be_started_again(tmp_path):
    async def main():
        async with Service(Shop, settings=local(tmp_path / "other")) as other:
            settings = local(tmp_path)
            service = Service(Shop, settings=replace(settings, client_listen=other.node.client_address))
            with pytest.raises(OSError, match="in use"):
                await service.start()
            service.settings = settings
            await service.start()
            await service.stop()

    asyncio.run(main())


@pytest.mark.slow
def test_a_single_node_cluster_can_grow_by_join_but_not_by_a_longer_founders_list(tmp_path):
    one, two, three = addresses(3)
    alone = Settings(data_dir=tmp_path / "1", listen=one, tick_seconds=0.05)
    founder = replace(alone, founders={1: one, 2: two, 3: three})

    async def main():
        async with Service(Shop, settings=alone) as first:
            await settled(first)
            await first.call(Shop.add, "tea")
        with pytest.raises(SettingsError, match=r"nodes \[2, 3\] of PYRAFT_FOUNDERS would bootstrap a second"):
            await Service(Shop, settings=founder).start()
        joiner = replace(alone, node=2, data_dir=tmp_path / "2", listen=two, join=[one])
        async with Service(Shop, settings=alone) as first, Service(Shop, settings=joiner) as second:
            async with asyncio.timeout(120):
                while 2 not in first.node.group.members.voters or not second.node.state(Shop).stock:
                    await asyncio.sleep(0.02)
            assert second.node.state(Shop).stock == {"tea": 1}

    async def survive():
        async with Service(Shop, settings=replace(alone, founders={1: one, 2: two})) as first:
            await settled(first)
            assert first.node.group.members.voters == {1}

    asyncio.run(main())
    assert pyraft.__main__.main(["recover", str(tmp_path / "1"), "--group=service", "--yes"]) == 0
    asyncio.run(survive())


@pytest.mark.slow
def test_a_service_restored_by_pyraft_restore_has_the_backups_state_and_a_higher_epoch(tmp_path):
    settings = local(tmp_path)

    async def main(settings, price):
        async with Service(Shop2, settings=settings) as service:
            await settled(service)
            assert await service.call(Shop2.double, "tea") == price
            await save(service.node.group, tmp_path / "backup")
            return service.node.machine.epoch

    first = asyncio.run(main(settings, 2))
    assert abs(first - time.time()) < 3600
    line = ["restore", str(tmp_path / "backup"), str(tmp_path / "new"), "--name=pyraft", "--node=1"]
    assert pyraft.__main__.main([*line, f"1={settings.listen}"]) == 0
    assert asyncio.run(main(replace(settings, data_dir=tmp_path / "new", epoch=5), 4)) == first + 1


@pytest.mark.slow
@pytest.mark.parametrize("groups", [None, ["service"]])
@pytest.mark.parametrize("clock", [time.time, lambda: 1_800_000_000], ids=["running clock", "stopped clock"])
def test_fencing_tokens_keep_rising_after_a_recovery_from_an_outdated_directory(tmp_path, groups, clock):
    """A node's data directory is copied, and the node then issues a fencing token. The outdated copy is forcibly
    recovered and started in the node's place. Each new term raises tokens to the wall-clock time, which could hide a
    faulty recovery, so one case stops the clock. The recovered node's next token must exceed the token that the copy
    missed.
    """
    settings, names = local(tmp_path), iter(range(3))

    async def token(settings, has_learner=False):
        WALL_CLOCK.set(clock)
        async with Service(settings=settings) as service:
            await settled(service)
            if has_learner:  # a group of one needs no recovery
                await service.node.group.change(learners={2: addresses(1)[0]}, seconds=60)
            async with service.lock(str(next(names)), ttl=600) as held:
                return held.token

    first = asyncio.run(token(settings, has_learner=True))
    shutil.copytree(settings.data_dir, tmp_path / "survivor")
    lost = asyncio.run(token(settings))
    recover(tmp_path / "survivor", groups)
    assert first < lost < asyncio.run(token(replace(settings, data_dir=tmp_path / "survivor")))


@pytest.mark.long
def test_a_service_with_tls_files_serves_its_node_client_and_admin_ports_over_tls(tmp_path):
    from pyraft.admin import AdminClient

    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca")

    def files(name):
        authority.issue_cert(name, "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / name)
        (tmp_path / name).chmod(0o600)
        return TlsFiles(tmp_path / name, tmp_path / name, tmp_path / "ca")

    settings = local(tmp_path, tls=files("node-1"), admin_listen="127.0.0.1:0", admin_token="t" * 20)

    async def main():
        async with Service(Shop, settings=settings) as service:
            await settled(service)
        async with Service(Shop2, settings=settings) as service:
            await settled(service)
            as_peer = files("node-2").context(is_server=False)
            _, peer = await asyncio.open_connection(*settings.listen.split(":"), ssl=as_peer)
            assert ("DNS", "node-1") in peer.get_extra_info("peercert")["subjectAltName"]
            peer.transport.abort()
            async with AsyncClient(Shop2, settings.client_listen, seconds=0.3) as stranger:
                with pytest.raises(NotServedError):
                    await stranger.call(Shop.items)
            async with AsyncClient(Shop2, settings.client_listen, tls=files("worker")) as client:
                with pytest.raises(VersionError):
                    await client.call(Shop2.double, "tea")
                url = f"https://{service.node.admin_address}"
                async with AdminClient(url, token="t" * 20, authority=tmp_path / "ca") as admin:
                    await admin.upgrade()
                assert await client.call(Shop2.double, "tea") == 2

    asyncio.run(main())


@pytest.mark.slow
def test_a_blocking_client_is_shared_by_threads_and_close_ends_its_background_thread(tmp_path):
    settings = local(tmp_path)
    shared = AsyncClient(Shop, settings.client_listen)

    def work():
        with connect(Shop, settings.client_listen) as shop, ThreadPoolExecutor(4) as pool:
            assert sorted(pool.map(lambda _: shop.call(Shop.add, "tea"), range(20))) == list(range(1, 21))
            with pytest.raises(SoldOutError):
                shop.call(Shop.take, Order("tea", 99))
            assert list(pool.map(lambda _: asyncio.run(shared.call(Shop.count, "tea")), range(8))) == [20] * 8
        asyncio.run(shared.close())
        with pytest.raises(NotServedError, match="closed"):
            shop.call(Shop.items)
        blocking_until(lambda: all(thread.name != "pyraft client" for thread in threading.enumerate()))

    async def main():
        async with Service(Shop, settings=settings):
            await asyncio.to_thread(work)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("name", "text"),
    [("shops.py", "expected MODULE:NAME"), ("nowhere:app", "no module nowhere"), ("shops:Shop", "use shops:app or")],
)
def test_pyraft_serve_exits_with_an_explanation_if_its_argument_names_no_service(name, text, capsys, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())
    assert pyraft.__main__.main(["serve", name]) == 1
    assert text in capsys.readouterr().err


FORKING = """
import os, sys, threading, warnings
from shops import Shop
from pyraft.service import connect

warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside threads
shop = connect(Shop, seconds=120)
shop.call(Shop.add, "fork")
busy = threading.Thread(target=lambda: [shop.call(Shop.add, "fork") for _ in range(10)])
busy.start()
children = []
for _ in range(3):
    if (child := os.fork()) == 0:
        for _ in range(5):
            shop.call(Shop.add, "fork")
        shop.close()
        sys.exit(0)
    children.append(child)
assert [os.waitpid(child, 0)[1] for child in children] == [0] * 3
busy.join()
print(shop.call(Shop.add, "fork"))
"""


@pytest.mark.long
def test_pyraft_serve_processes_form_a_cluster_that_serves_forked_client_processes(tmp_path):
    peers, clients = addresses(3), addresses(3)
    children = {}
    for id, peer, client in zip((1, 2, 3), peers, clients, strict=True):
        given = environment(tmp_path, node=id, listen=peer, client_listen=client, join=peers[0] if id > 1 else "")
        children[id] = Child([*PYRAFT, "serve", "shops:app"], tmp_path / f"{id}.log", tmp_path, given)
    with Supervisor(children) as nodes, connect(Shop, clients, seconds=120) as shop:
        nodes.start_all()
        given = {**os.environ, **environment(tmp_path, addresses=",".join(clients))}
        done = subprocess.run([sys.executable, "-c", FORKING], env=given, capture_output=True, text=True, check=False)
        assert (done.stdout, done.stderr) == ("27\n", "")
        blocking_until(
            lambda: all("this node is a voter" in nodes.tail(id, 1000) for id in (2, 3)), explain=lambda: nodes.tail(1)
        )
        assert nodes.stop(1, 60) == 0
        assert shop.call(Shop.add, "fork") == 28
        with connect(Shop, clients, seconds=2) as impatient, pytest.raises(NotServedError):
            impatient.call(Shop.divide, 0)
        blocking_until(
            lambda: all("has failed on the members [1] too" in nodes.tail(id, 1000) for id in (2, 3)),
            explain=lambda: nodes.tail(2),
        )
        assert [nodes.stop(id, 60) for id in (2, 3)] == [0, 0]
        recover(Path(children[2].environment["PYRAFT_DATA_DIR"]))  # the lost member may have acknowledged the call
        nodes.start(2)
        assert nodes.wait(2, 60) == 1
        assert "it cannot be skipped" in nodes.tail(2, 100)


FAILING = """
import os
from fastapi import FastAPI
from shops import Shop, app

api = FastAPI(lifespan=app.lifespan)

@app.while_leading
async def fail(node, term):
    if (child := os.fork()) == 0:
        for attempt in (app.start(), app.call(Shop.add, "tea")):
            try:
                attempt.send(None)
            except Exception as error:
                os.write(2, f"child: {error}\\n".encode())
        os._exit(0)
    os.waitpid(child, 0)
    node.host.fail(ZeroDivisionError())
"""


@pytest.mark.long
def test_a_failed_node_ends_uvicorn_with_an_error_and_a_forked_child_cannot_use_the_service(tmp_path):
    (tmp_path / "failing.py").write_text(FAILING)
    peer, port = addresses(1)[0], free_ports(1)[0]
    line = [sys.executable, "-m", "uvicorn", "failing:api", "--port", str(port)]
    with Supervisor({1: Child(line, tmp_path / "log", tmp_path, environment(tmp_path, listen=peer))}) as nodes:
        nodes.start(1)
        assert nodes.wait(1, 120) == 1
    log = (tmp_path / "log").read_text()
    assert "the process ends, because its node has failed: ZeroDivisionError" in log
    assert log.count("child: the service was started before this process was forked") == 2


STUBBORN = """
import asyncio, contextlib
import pyraft.service.server.node
from pyraft.service import Service

pyraft.service.server.node._CANCEL_SECONDS = 0.1
app = Service()

@app.while_running
async def stubborn(node):
    print("it runs", flush=True)
    while True:
        with contextlib.suppress(BaseException):
            await asyncio.sleep(1)
"""


@pytest.mark.long
def test_serve_ends_though_a_task_swallows_its_cancellation(tmp_path):
    (tmp_path / "stubborn.py").write_text(STUBBORN)
    given = environment(tmp_path, listen=addresses(1)[0])
    with Supervisor({1: Child([*PYRAFT, "serve", "stubborn"], tmp_path / "1.log", tmp_path, given)}) as nodes:
        nodes.start_all()
        blocking_until(lambda: "it runs" in nodes.tail(1), explain=lambda: nodes.tail(1))
        assert nodes.stop(1, 60) == 0
        assert "go on after they were cancelled" in nodes.tail(1)
