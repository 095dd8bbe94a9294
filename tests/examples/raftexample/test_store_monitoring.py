"""Health, readiness and metrics of a node of raftexample, and its end under load."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import aiohttp
import pytest
import yaml
from generated_metrics import tables
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample
from store_cluster import StoreCluster
from store_node import run, serving
from waiting import blocking_until

from examples.raftexample import ctl
from examples.raftexample.client import Client, RefusedError, UnknownOutcomeError
from examples.raftexample.operation import endpoints
from examples.raftexample.security.authority import make
from examples.raftexample.server import listener as clients
from pyraft.disk.files import DiskFiles
from pyraft.host import Host

ROOT = Path(__file__).parents[3]
DEPLOY = ROOT / "examples" / "raftexample" / "deploy"
if not DEPLOY.exists():
    pytest.skip("needs the checkout", allow_module_level=True)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreCluster]:
    """Three nodes with some data; they have certificates for each other."""
    folder = tmp_path_factory.mktemp("store")
    make(folder / "certs", [1, 2, 3])
    files = {"cert-file": "node-{id}.pem", "key-file": "node-{id}.key", "trusted-ca-file": "ca.pem"}
    options = [f"--peer-{option}={folder}/certs/{file}" for option, file in files.items()]
    with StoreCluster(folder, 3, *options) as cluster:
        cluster.leader()
        cluster.run(write(cluster, 20))
        yield cluster


async def write(cluster: StoreCluster, count: int) -> None:
    async with Client(cluster.urls()) as client:
        for number in range(count):
            await client.put(1, f"key-{number}", b"value")
        assert await client.get(1, "nothing") is None


def get(cluster: StoreCluster, id: int, path: str) -> tuple[int, str]:
    async def ask() -> tuple[int, str]:
        async with aiohttp.ClientSession() as session, session.get(cluster.url(id) + path) as response:
            return response.status, await response.text()

    return cluster.run(ask())


def scrape(cluster: StoreCluster, id: int) -> dict[str, list[Sample]]:
    """All samples of a node, by metric."""
    status, text = get(cluster, id, "/-/metrics")
    assert status == 200
    return {family.name: family.samples for family in text_string_to_metric_families(text)}


def value(samples: list[Sample], **labels: str) -> float:
    return sum(one.value for one in samples if one.labels == labels)


def documented() -> set[str]:
    """The generated names, with the prefix that the page says the store uses."""
    sections = dict(part.split("\n", 1) for part in tables().split("## ")[1:])
    text = sections["A node"] + sections["Each group"] + sections["raftexample"]
    return {f"raftexample_{name}" for name in re.findall(r"^\| `(?:pyraft|raftexample)_(\w+)", text, re.MULTILINE)}


@pytest.mark.long
def test_documented_metrics_equal_the_exported_metrics(cluster: StoreCluster) -> None:
    families = cluster.nodes[cluster.leader()].operation.metrics.registry.collect()
    served = {family.name + "_total" * (family.type == "counter") for family in families}
    assert {name for name in served if name.startswith("raftexample_")} == documented()


@pytest.mark.slow
def test_metrics_match_the_state_and_requests_of_the_node(cluster: StoreCluster) -> None:
    leader = cluster.leader()
    follower = next(id for id in cluster.nodes if id != leader)
    found = scrape(cluster, leader)
    assert value(found["raftexample_store_keys"]) == 20
    assert value(found["raftexample_is_leader"]) == 1
    assert value(found["raftexample_members"], role="voter") == 3
    assert len(found["raftexample_follower_lag_entries"]) == 2
    assert value(found["raftexample_log_sync_duration_seconds"]) > 0
    assert value(scrape(cluster, follower)["raftexample_is_leader"]) == 0
    requests = scrape(cluster, 1)["raftexample_http_requests"]
    assert value(requests, method="PUT", path="/KEY", code="204") == 20
    assert value(requests, method="GET", path="/KEY", code="404") == 1


@pytest.mark.slow
def test_arbitrary_request_paths_do_not_become_metric_labels(cluster: StoreCluster) -> None:
    get(cluster, 1, "/-/invented")
    get(cluster, 1, "/-/members/17")
    paths = {one.labels["path"] for one in scrape(cluster, 1)["raftexample_http_requests"]}
    assert "/-/OTHER" in paths
    assert not any("invented" in path or "17" in path for path in paths)


def test_alert_rules_use_only_documented_metrics() -> None:
    groups = yaml.safe_load((DEPLOY / "alerts.yml").read_text())["groups"]
    rules = [rule for group in groups for rule in group["rules"]]
    assert all(rule.keys() >= {"alert", "expr", "for", "labels", "annotations"} for rule in rules)
    families = {
        re.sub(r"_(count|sum|bucket)$", "", name)
        for rule in rules
        for name in re.findall(r"raftexample_\w+", rule["expr"])
    }
    assert families <= documented()
    (job,) = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())["scrape_configs"]
    assert job["metrics_path"] == "/-/metrics"


@pytest.mark.long
def test_readiness_fails_without_a_quorum_while_health_stays_ok(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoints, "MAX_AGE_SECONDS", 0.2)
    with StoreCluster(tmp_path, 2) as cluster:
        cluster.leader()
        for id in (1, 2):
            assert get(cluster, id, "/-/health") == (200, '{"alive": true}\n')
            while (ready := get(cluster, id, "/-/ready"))[0] != 200:  # a busy machine may take longer to answer
                assert json.loads(ready[1])["reason"]
            assert json.loads(ready[1]) == {"ready": True}
        cluster.stop(2)
        status, body = 200, ""
        while status == 200:  # a quorum has confirmed it not long ago
            status, body = get(cluster, 1, "/-/ready")
        assert status == 503
        assert json.loads(body)["reason"]
        assert get(cluster, 1, "/-/health")[0] == 200


@pytest.mark.long
def test_every_write_is_answered_and_no_acknowledged_one_is_lost_when_the_leader_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Sixteen clients keep writing while the leader shuts down, and each moves to another node when it is refused.

    No client may be left without an answer, since it would not know whether its write was applied. The survivors must
    hold every acknowledged write, and no refused one.
    """
    monkeypatch.setattr(clients, "_NEXT_REQUEST_SECONDS", 0.5)  # they are slow on a busy machine
    with StoreCluster(tmp_path, 3) as cluster:
        leader = cluster.leader()
        urls, node = cluster.urls(), cluster.nodes[leader]
        acknowledged, refused, lost = set[bytes](), set[bytes](), list[str]()
        keys = (b"key-%d" % number for number in count())
        is_over = asyncio.Event()

        async def load(client: Client) -> None:
            at = leader
            while not is_over.is_set():
                key = next(keys)
                try:
                    await client.put(at, key, b"value")
                    acknowledged.add(key)
                except RefusedError:
                    refused.add(key)
                    at = at % 3 + 1
                except UnknownOutcomeError as error:
                    if "did not answer" in str(error):
                        lost.append(str(error))

        async def scenario() -> set[bytes]:
            async with Client(urls) as client:
                loads = [asyncio.create_task(load(client)) for _ in range(16)]
                while len(acknowledged) < 100:
                    await asyncio.sleep(0.01)
                await node.stop()
                before = len(acknowledged)
                while len(acknowledged) < before + 100:
                    await asyncio.sleep(0.01)
                is_over.set()
                await asyncio.gather(*loads)
                _, values = await client.export(leader % 3 + 1)
                return set(values)

        stored = cluster.run(scenario())
        del cluster.nodes[leader]
        assert lost == []
        assert refused, "some were sent away"
        assert acknowledged <= stored
        assert not refused & stored


@pytest.mark.long
def test_stopping_node_answers_cluster_overview_with_503(tmp_path: Path) -> None:
    """An open dashboard keeps polling a node for the cluster overview, so such a request can arrive while the node
    shuts down and must get a clear error.
    """
    with StoreCluster(tmp_path, 2) as cluster:
        assert get(cluster, 1, "/-/overview?all=true")[0] == 200
        cluster.run(cluster.nodes[1].operation.close())
        status, text = get(cluster, 1, "/-/overview?all=true")
        assert (status, json.loads(text)["error"]) == (503, "this node is shutting down")


@pytest.mark.long
@pytest.mark.parametrize("address", ["http://[::1]@", "http://xn--a", "http://a:b", "http://127.0.0.1:9"])
def test_overview_treats_a_bad_member_address_as_no_answer(tmp_path: Path, address: str) -> None:
    """A node builds its cluster overview by querying the URL that each member announces.

    A malformed or unreachable URL must count as a silent member, and not raise an exception from the HTTP client
    library.
    """

    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            overview = ask.node.operation._overview
            assert await overview._ask({"id": 9, "client_url": address}, {}, "http") is None

    run(scenario())


def test_node_without_the_client_of_prometheus_is_refused_with_the_name_of_the_extra():
    program = "import sys; sys.modules['prometheus_client'] = None; import examples.raftexample.__main__ as m"
    command = [sys.executable, "-c", f"{program}; sys.exit(m.cli())", "serve", "--help"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert "needs the extra" in done.stderr


@pytest.mark.slow
def test_first_scrape_works_after_the_code_of_a_running_node_was_replaced(tmp_path, monkeypatch):
    with StoreCluster(tmp_path, 1) as cluster:
        cluster.leader()
        monkeypatch.setitem(sys.modules, "examples.raftexample.operation.metrics", None)  # Importing it now fails.
        status, text = get(cluster, 1, "/-/metrics")
        assert status == 200
        assert "raftexample_" in text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "value", "text"),
    [(DiskFiles, "free", lambda _: 10 << 20, "10 MiB of free space"), (Host, "cluster_conflict", "a rival", "a rival")],
    ids=["low_space", "other_cluster"],
)
def test_ctl_status_exits_1_on_low_disk_space_or_a_cluster_conflict(
    cluster, monkeypatch, capsys, owner, name, value, text
):
    status = ["--endpoints", ",".join(cluster.urls().values()), "status"]
    blocking_until(lambda: ctl.main(status) == 0)
    monkeypatch.setattr(owner, name, value)
    assert ctl.main(status) == 1
    assert text in "".join(capsys.readouterr())
