"""Tests the deployments of docs/deploying.md and examples/deploy. replicas.py runs their containers as processes."""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from code_blocks import code_of
from replicas import (
    DEPLOY,
    ROOT,
    Compose,
    Kubernetes,
    Systemd,
    image_command,
    pod_of_job,
    printed,
    resources,
    unit_values,
)

JOBS = ("recover.yaml", "readmit.yaml", "backup.yaml", "restore.yaml")
IS_EXTENDED = bool(os.environ.get("PYRAFT_TEST_EXTENDED"))
extended = pytest.mark.skipif(not IS_EXTENDED, reason="set PYRAFT_TEST_EXTENDED=1")


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Return a function that starts three replicas of a kind, and waits until they are ready."""
    if sys.platform != "linux":
        pytest.skip("needs several loopback addresses")
    for name in [name for name in os.environ if name.startswith(("PYRAFT_", "PYTHONDONTWRITEBYTECODE"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("no_proxy", "*")

    def show_logs(replicas):
        for number in replicas.nodes:
            print(f"replica {number}:", replicas.tail(number, 200), sep="\n")

    def start(kind):
        replicas = stack.enter_context(kind(tmp_path))
        stack.callback(show_logs, replicas)
        if kind is Kubernetes:
            replicas.scale(replicas.spec["replicas"])
        else:
            for number in range(3):
                replicas.start(number)
        replicas.give_credential(replicas.secret)
        replicas.wait_until_ready()
        return replicas

    with ExitStack() as stack:
        yield start


@pytest.mark.long
def test_kubernetes_cluster_survives_lost_volumes_scaling_secret_rotation_and_quorum_loss(deploy):
    pods = deploy(Kubernetes)
    with pods.load():
        pods.wait_for_the_worker()
        for number in range(3 if IS_EXTENDED else 1):
            pods.wait_for_the_budget(number)
            (pods.stop if number == 1 else pods.kill)(number)
            pods.empty(number)
            pods.start(number)
        pods.wait_until_ready()
        if IS_EXTENDED:
            grow_and_shrink(pods)
        rotate(pods)
    recover(pods)
    lose_all_and_restore(pods)


def grow_and_shrink(pods):
    pods.scale(5)
    pods.wait_until_ready()
    pods.order_at(4)
    voters, learners = pods.members()
    assert (sorted(voters), sorted(learners)) == ([0, 1, 2], [3, 4])
    pods.scale(3)
    pods.wait_for_the_worker()
    done = pods.execute(0, removal())
    assert done.returncode == 0, done.stderr
    assert pods.members() == [voters, {}]


def removal():
    return printed("Add and remove learners", "kubectl exec shop-0 -- ", "docs/deploying.md")


def rotate(pods):
    old, new = pods.secret, pods.run_program("pyraft", "secret").strip()
    for step, secrets in enumerate((f"{old},{new}", f"{new},{old}", new)):
        if step == 1:
            pods.give_credential(secrets)
        pods.store("secret/value", secrets)
        if IS_EXTENDED or secrets == new:  # nodes follow the file, and six restarts take a quarter of the time
            pods.roll()
        pods.wait_for_the_worker()
    admin = pods.variables(0)["PYRAFT_ADMIN_LISTEN"]
    refused = pods.attempt("pyraft", "status", "--admin", admin, "--timeout", "5", PYRAFT_SECRET=old)
    assert refused.returncode != 0
    assert re.search("secret|certificate", refused.stderr), refused.stderr


def recover(pods):
    pods.order_at(2)  # otherwise the last writes could be on the two lost volumes alone
    for number in (0, 1):
        pods.kill(number)
        pods.empty(number)
    pods.scale(3)
    for number, reason in enumerate(("is empty, and waits", "is empty, and waits", "pyraft recover")):
        pods.wait_for_reason(number, reason)
    pods.scale(0)
    done = pods.run_job(survivor=2)
    assert done.returncode == 0, done.stdout + done.stderr
    pods.scale(3)
    with pods.load():
        pods.wait_until_ready()
        voters, learners = pods.members()
        assert (sorted(voters), learners) == ([0, 1, 2], {})


def succeed(done):
    assert done.returncode == 0, done.stdout + done.stderr


def stop_all(replicas):
    for number in replicas.running():
        replicas.kill(number)


def start_all(replicas):
    for number in range(3):
        replicas.start(number)


def wait_until_old_replicas_are_stopped(replicas):
    def is_stopped(number):
        status, text = replicas.ask(number, "GET", "HTTPS", 9121, "/-/ready")
        return status == 503 and "has recovered without it" in text and "pyraft readmit" in text

    replicas.until(lambda: is_stopped(0) and is_stopped(1))


def check_whole(replicas):
    with replicas.load():
        replicas.wait_until_ready()
        voters, learners = replicas.members()
        assert (sorted(voters), learners) == ([0, 1, 2], {})


@pytest.mark.long
def test_old_volumes_that_return_after_a_recovery_serve_nothing_and_no_write_is_lost(deploy):
    pods = deploy(Kubernetes)
    pods.order_at(2)
    stop_all(pods)
    succeed(pods.recover(2))

    def exchange_volumes():
        for number in (0, 1):
            here, aside = pods.volume(number), pods.folder / f"aside-{number}"
            aside.mkdir(exist_ok=True)
            moved = aside.rename(pods.folder / "moving")
            here.rename(aside)
            moved.rename(here)

    exchange_volumes()
    start_all(pods)
    pods.wait_until_ready()
    for number in range(3):
        pods.order_at(number)
    stop_all(pods)
    exchange_volumes()
    start_all(pods)
    wait_until_old_replicas_are_stopped(pods)
    assert pods.ask(0, "PUT", "HTTP", 8000, "/orders/in-the-old-history/tea")[0] == 503
    stop_all(pods)
    exchange_volumes()
    start_all(pods)
    check_whole(pods)


@pytest.mark.long
@pytest.mark.parametrize(
    "kind", [Kubernetes, *(pytest.param(one, marks=[extended, pytest.mark.extended]) for one in (Compose, Systemd))]
)
def test_readmit_goes_back_from_a_needless_recovery_to_the_writes_that_the_survivor_lacked(deploy, kind):
    replicas = deploy(kind)
    replicas.kill(2)
    replicas.order_at(0)
    stop_all(replicas)
    succeed(replicas.recover(2))
    replicas.start(2)
    replicas.until(lambda: replicas.ask(2, "GET", "HTTPS", 9121, "/-/health")[0] == 200)
    for number in (0, 1):
        replicas.start(number)
    wait_until_old_replicas_are_stopped(replicas)
    stop_all(replicas)
    for number in (0, 1):
        replicas.start(number)
    wait_until_old_replicas_are_stopped(replicas)  # without the recovered one
    assert "pyraft readmit" in replicas.tail(0)
    stop_all(replicas)
    for number in (0, 1):
        succeed(replicas.readmit(number))
    replicas.empty(2)
    start_all(replicas)
    check_whole(replicas)


def back_up(replicas):
    """Run the scheduled backup; return the name of its file."""
    before = set(replicas.backups.iterdir())
    done = replicas.back_up()
    assert done.returncode == 0, done.stdout + done.stderr
    (new,) = set(replicas.backups.iterdir()) - before
    return new.name


def lose_all(replicas):
    for number in range(3):
        replicas.kill(number)
        replicas.empty(number)


def restore(replicas, backup):
    """Restore stopped replicas, start them, and check that each serves all that was acknowledged."""
    done = replicas.restore(backup)
    assert done.returncode == 0, done.stdout + done.stderr
    for number in range(3):
        replicas.start(number)
    with replicas.load():
        replicas.wait_until_ready()
        voters, learners = replicas.members()
        assert (sorted(voters), learners) == ([0, 1, 2], {})
        for number in range(3):
            replicas.order_at(number)


def lose_all_and_restore(pods):
    old = [f"shop-2020{day:04}T000000Z.backup" for day in range(56)]
    for name in old:
        (pods.backups / name).touch()
    backup = back_up(pods)
    kept = [*old[1:], backup]
    assert sorted(os.listdir(pods.backups)) == kept
    pods.set_variable("PYRAFT_NEW_CLUSTER", "no")
    lose_all(pods)
    pods.scale(3)
    pods.wait_for_reason(0, "restore a backup")
    (pods.backups / old[0]).touch()  # one too many, which only a backup that succeeds may delete
    assert pods.back_up().returncode != 0
    assert sorted(os.listdir(pods.backups)) == [old[0], *kept]
    pods.scale(0)
    restore(pods, backup)


@extended
@pytest.mark.long
def test_old_backup_can_be_restored_after_pods_with_wiped_volumes_bootstrap_a_new_cluster(deploy):
    pods = deploy(Kubernetes)
    pods.order_at(0)
    good = back_up(pods)
    lose_all(pods)
    pods.scale(3)
    pods.wait_until_ready()
    assert back_up(pods) != good
    pods.scale(0)
    assert good in pods.restore("none").stdout
    assert "holds groups already" in pods.restore(good).stderr
    pods.empty(0)
    assert pods.restore(good).returncode == 0
    pods.scale(3)
    pods.wait_for_reason(0, "another cluster answers")
    pods.scale(0)
    for number in (1, 2):
        pods.empty(number)
    pods.scale(3)
    with pods.load():
        pods.wait_until_ready()


@extended
@pytest.mark.long
@pytest.mark.parametrize("kind", [Compose, Systemd])
def test_compose_and_systemd_clusters_keep_their_writes_through_backup_and_restore(deploy, kind):
    replicas = deploy(kind)
    replicas.order_at(0)
    backup = back_up(replicas)
    lose_all(replicas)
    restore(replicas, backup)


@extended
@pytest.mark.long
def test_kubernetes_cluster_scales_from_three_voters_to_five_and_back_under_load(deploy):
    pods = deploy(Kubernetes)
    three = pods.environment(0)["PYRAFT_FOUNDERS"]
    with pods.load():
        pods.set_variable("PYRAFT_FOUNDERS", f"{three},shop-3.shop-nodes:9021,shop-4.shop-nodes:9021")
        pods.roll()
        pods.scale(5)
        pods.wait_until_ready()
        assert sorted(pods.members()[0]) == [0, 1, 2, 3, 4]
        assert pods.execute(0, removal()).returncode == 0
        pods.scale(3)
        pods.set_variable("PYRAFT_FOUNDERS", three)
        pods.roll()
        voters, learners = pods.members()
        assert (sorted(voters), learners) == ([0, 1, 2], {})


@extended
@pytest.mark.long
def test_recover_job_and_pods_with_bootstrap_disabled_both_refuse_empty_volumes(deploy):
    pods = deploy(Kubernetes)
    assert pods.run_job(survivor=0).returncode != 0
    pods.set_variable("PYRAFT_NEW_CLUSTER", "no")
    pods.scale(0)
    for number in range(3):
        pods.empty(number)
    pods.scale(3)
    for number in range(3):
        pods.wait_for_reason(number, "PYRAFT_NEW_CLUSTER")
    pods.scale(0)
    done = pods.run_job(survivor=0)
    assert (done.returncode != 0, "has no data" in done.stderr) == (True, True), done.stdout + done.stderr


@extended
@pytest.mark.long
@pytest.mark.parametrize("kind", [Compose, Systemd])
def test_compose_and_systemd_clusters_bootstrap_and_replace_an_emptied_replica(deploy, kind):
    replicas = deploy(kind)
    with replicas.load():
        before, _ = replicas.members()
        replicas.stop(0)
        assert not replicas.is_ready(0)
        replicas.empty(0)
        replicas.start(0)
        replicas.wait_until_ready()
        replicas.order_at(0)
        after, _ = replicas.members()
        assert [after[number] == before[number] for number in range(3)] == [False, True, True]


def test_kubernetes_manifest_publishes_unready_pod_addresses_and_retains_volumes():
    """The other deployment tests run pods as local processes, where the Kubernetes settings for DNS and for volume
    retention have no effect. This test therefore reads those settings from `kubernetes.yaml`.
    """
    found = resources("kubernetes.yaml")
    stateful = found["StatefulSet", "shop"]["spec"]
    labels, (container,) = stateful["template"]["metadata"]["labels"], stateful["template"]["spec"]["containers"]
    headless = found["Service", stateful["serviceName"]]["spec"]
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    assert headless["selector"] == found["Service", "shop"]["spec"]["selector"] == labels
    assert found["PodDisruptionBudget", "shop"]["spec"]["selector"] == stateful["selector"] == {"matchLabels": labels}
    assert set(stateful["persistentVolumeClaimRetentionPolicy"].values()) == {"Retain"}
    assert not any("subPath" in key for mount in container["volumeMounts"] for key in mount)
    assert container.keys().isdisjoint({"command", "args"}), "replicas.py runs the image's"
    for job in map(pod_of_job, JOBS):
        assert labels.keys().isdisjoint(job.get("metadata", {}).get("labels", {}))
        assert job["spec"]["securityContext"] == stateful["template"]["spec"]["securityContext"]


@pytest.mark.parametrize("folder", [DEPLOY, ROOT / "examples" / "raftexample" / "deploy"])
def test_one_service_of_compose_builds_the_image_and_none_pulls_it(folder):
    services = yaml.safe_load((folder / "compose.yaml").read_text())["services"].values()
    assert len({one["image"] for one in services}) == 1
    policies = [(one["pull_policy"], "build" in one) for one in services]
    assert policies == [("build", True)] + [("never", False)] * 3


@pytest.mark.long
def test_manifests_pass_strict_kubernetes_schema_validation():
    validator = pytest.importorskip("kubernetes_validate", reason="kubernetes-validate is not installed")
    for file in ("kubernetes.yaml", *JOBS):
        for resource in resources(file).values():
            validator.validate(resource, "1.32", strict=True)


@pytest.mark.checkout
def test_dockerfile_copies_only_existing_files_and_does_not_run_as_root():
    text = (DEPLOY / "Dockerfile").read_text()
    of_checkout = " ".join(re.findall(r"^COPY --from=checkout (.+) \S+$", text, re.M)).split()
    assert {"raftpb", "pyraft", "rafttest", "examples", "setup.py", "c_passes.py", "pyproject.toml"} <= set(of_checkout)
    assert all((ROOT / name).exists() for name in of_checkout)
    (of_guide,) = re.findall(r"^COPY --chown=shop (.+) \S+$", text, re.M)
    assert all(code_of("docs/service/guide.md", name) for name in of_guide.split())
    assert "\nCOPY backup.sh ./\n" in text
    pod = resources("kubernetes.yaml")["StatefulSet", "shop"]["spec"]["template"]["spec"]
    assert re.findall(r"^USER (.+)", text, re.M) == [str(pod["securityContext"]["runAsUser"])] != ["0"]
    assert unit_values("ExecStart") == ["/opt/shop/env/bin/" + " ".join(image_command())]


@pytest.mark.skipif(shutil.which("docker-compose") is None, reason="there is no docker-compose")
def test_compose_file_is_valid_and_requires_the_secret():
    def config(**variables):
        command = ["docker-compose", "--file", DEPLOY / "compose.yaml", "config", "--format", "json"]
        environment = {"PATH": os.environ["PATH"], **variables}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    refused, done = config(), config(SHOP_SECRET="the secret")
    assert refused.returncode != 0
    assert "pyraft secret" in refused.stderr
    assert (done.returncode, done.stderr) == (0, "")
    services = json.loads(done.stdout)["services"]
    own = [service["environment"].pop("PYRAFT_ADVERTISE") for service in services.values()]
    shared = services["shop-0"]["environment"]
    assert own == [f"{name}:9021" for name in services] == shared["PYRAFT_FOUNDERS"].split(",")
    assert all(service["environment"] == shared for service in services.values())
    assert shared["PYRAFT_SECRET"] == "the secret"
    assert len({volume["source"] for service in services.values() for volume in service["volumes"]}) == 3


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd-analyze")
def test_unit_files_pass_systemd_analyze_verify(tmp_path):
    units = ("shop.service", "shop-backup.service", "shop-backup.timer")
    for name in units:
        text = (DEPLOY / name).read_text().replace("/opt/shop/env/bin/uvicorn", "/bin/sh")
        assert "%d" not in text, "it needs systemd 251"
        (tmp_path / name).write_text(text)
    command = ["systemd-analyze", "verify", "--man=no", *(tmp_path / name for name in units)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert not any(name in done.stderr for name in units), done.stderr  # It may warn about the machine's own units.
