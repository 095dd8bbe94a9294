"""Today's code opens what a release has noted at a stop or a recovery: `last-stop`, and the table of nodes."""

import asyncio
import json
from contextlib import closing
from pathlib import Path

import pytest
from released_code import TODAY, V0_18, V0_19, cases_since, run
from waiting import until

from examples.large_state import Words
from pyraft.host import GroupOptions, Host, HostError, HostOptions
from pyraft.host.log.kinds import kind_in
from pyraft.processes import free_ports

pytestmark = pytest.mark.long

SHOP = Path(__file__).parent / "programs" / "restarted_shop.py"


@pytest.mark.parametrize("release", cases_since(V0_18))
def test_service_opens_beside_the_file_last_stop(tmp_path, release):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    assert run(release, SHOP, tmp_path, address) == "tax 19\n"
    assert (tmp_path / "1" / "last-stop").exists() == (release == V0_18)
    assert run(TODAY, SHOP, tmp_path, address) == "tax 38\n"


WRITE = """if True:
    import asyncio, pathlib, sys
    from examples.large_state import Words
    from pyraft.host import Host, HostOptions

    async def write(folder, founders):
        each = [HostOptions(cluster="c", node=id, founders=founders, data_dir=folder / str(id)) for id in founders]
        hosts = [await Host.open(options) for options in each]
        groups = [await host.open_group("words", Words()) for host in hosts]
        await groups[0].propose(b"tea milk tea")
        for host, group in zip(hosts, groups):
            await group.read()
        for host in hosts:
            await host.close()

    asyncio.run(write(pathlib.Path(sys.argv[1]), dict(enumerate(sys.argv[2:], 1))))
"""


@pytest.mark.parametrize("release", cases_since(V0_18))
def test_node_that_a_release_has_recovered_tells_the_dropped_nodes_to_stop(tmp_path, release):
    """Nodes 2 and 3 are a majority of the old group. If node 1 forgot that it has dropped them, they would serve on."""
    founders = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(3), 1)}
    run(release, "-c", WRITE, tmp_path, *founders.values())
    run(release, "-m", "pyraft", "recover", tmp_path / "1", "--group=words", "--yes")

    def dropped():
        with closing(kind_in(tmp_path / "1").open(tmp_path / "1", cluster="c", cluster_id="", node=1)) as log:
            return json.loads(log.nodes)["dropped"]

    def start(id):
        return Host.open(HostOptions(cluster="c", node=id, founders=founders, data_dir=tmp_path / str(id)))

    async def scenario():
        async with await start(1) as first, await start(2) as second, await start(3) as third:
            recovered = await first.open_group("words", words := Words())
            lost = [await host.open_group("words", Words()) for host in (second, third)]
            await until(lambda: all(group.is_removed for group in lost), seconds=60)
            await recovered.propose(b"tea")
            assert words.counts == {b"tea": 3, b"milk": 1}

    assert dropped() == [2, 3]
    asyncio.run(scenario())
    assert dropped() == [2, 3]


@pytest.mark.parametrize("only", [[], ["--group=words"]], ids=["all groups", "one group"])
@pytest.mark.parametrize("release", cases_since(V0_19))
def test_lost_nodes_that_heard_of_a_recovery_in_a_release_serve_only_once_readmitted(tmp_path, release, only):
    founders = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(3), 1)}
    run(release, "-c", WRITE, tmp_path, *founders.values())
    run(release, "-m", "pyraft", "recover", tmp_path / "1", *only, "--yes")
    run(release, SHOP.with_name("marked.py"), "meet", tmp_path, *founders.values())

    async def write_without_node_1():
        second, third = (
            HostOptions(cluster="c", node=id, founders=founders, data_dir=tmp_path / str(id)) for id in (2, 3)
        )
        async with await Host.open(second) as one, await Host.open(third) as other:
            await other.open_group("words", Words())
            group = await one.open_group("words", words := Words(), options=GroupOptions(request_seconds=60))
            await group.propose(b"tea")
            return words.counts

    with pytest.raises(HostError, match="node 1 has recovered"):
        asyncio.run(write_without_node_1())
    for id in (2, 3):
        run(TODAY, "-m", "pyraft", "readmit", tmp_path / str(id), "--yes")
    assert asyncio.run(write_without_node_1()) == {b"tea": 3, b"milk": 1}
