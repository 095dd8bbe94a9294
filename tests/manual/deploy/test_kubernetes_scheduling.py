"""A real Kubernetes control plane schedules the shipped manifests. `.ci/kubernetes` installs it, and runs this."""

import os
from collections import Counter
from pathlib import Path

import pytest
from control_plane import ControlPlane
from replicas import DEPLOY, ROOT, printed

PROGRAMS = os.environ.get("PYRAFT_TEST_KUBERNETES")
MANIFESTS = {"shop": DEPLOY / "kubernetes.yaml", "raftexample": ROOT / "examples/raftexample/deploy/kubernetes.yaml"}

pytestmark = [pytest.mark.long, pytest.mark.extended, pytest.mark.skipif(not PROGRAMS, reason="run .ci/kubernetes")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ControlPlane(Path(PROGRAMS), tmp_path_factory.mktemp("kubernetes")) as plane:
        plane.start()
        yield plane


@pytest.mark.parametrize("name", MANIFESTS)
@pytest.mark.parametrize(
    ("tainted", "spread", "of_five"),
    [(True, [1, 2], [2, 3]), (False, [3], [5]), (True, [1, 1, 1], [1, 2, 2])],
    ids=["two workers and a tainted machine", "one machine", "three workers and a tainted machine"],
)
def test_three_replicas_and_then_five_are_spread_over_the_workers(cluster, name, tainted, spread, of_five):
    def count_on_workers(replicas):
        places = Counter(cluster.placement(f"app={name}", replicas))
        assert set(places) == {f"worker-{number}" for number in range(len(spread))}
        return sorted(places.values())

    cluster.begin(len(spread), tainted=tainted)
    cluster.kubectl("apply", "-f", MANIFESTS[name])
    assert count_on_workers(3) == spread
    cluster.kubectl("scale", "statefulset", name, "--replicas", "5")
    assert count_on_workers(5) == of_five


def test_jobs_are_scheduled_and_do_not_count_as_replicas(cluster):
    cluster.begin(1, tainted=True)
    cluster.kubectl("apply", "-f", MANIFESTS["shop"], "-f", DEPLOY / "backup.yaml")
    cluster.placement("app=shop", 3)
    job = printed("Schedule the backups", "kubectl create job ", "docs/deploying.md")
    cluster.kubectl("create", "job", *job.split())
    cluster.kubectl("create", "-f", DEPLOY / "restore.yaml")
    cluster.kubectl("create", "-f", "-", text=(DEPLOY / "recover.yaml").read_text().replace("SURVIVOR", "shop-2"))
    cluster.kubectl("create", "-f", "-", text=(DEPLOY / "readmit.yaml").read_text().replace("REPLICA", "shop-1"))
    assert cluster.placement("job-name", 4) == ["worker-0"] * 4
    assert len(cluster.placement("app=shop", 3)) == 3, "no job counts as a replica"
