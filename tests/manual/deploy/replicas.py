"""The files of examples/deploy as processes on this machine, with the application of docs/service/guide.md.

Environments, commands and probes are read from the files. Only what cannot exist here is replaced:

    the name of replica N, and its own 0.0.0.0 and 127.0.0.1    127.0.0.(10 + N)
    the four ports                                              free ones, the same for all replicas
    mounts, and the directories of systemd                      temporary directories
    the image                                                   the environment that runs the tests

Probes are repeated without their period and the pause of `preStop` is left out, so each step comes as early as it can.
"""

import json
import os
import re
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

import yaml
from code_blocks import code_of
from waiting import blocking_until

from pyraft.processes import Child, Supervisor, free_ports
from pyraft.util.secret_files import write_secret

ROOT = Path(__file__).parents[3]
DEPLOY = ROOT / "examples" / "deploy"
PATIENCE = 120
PORTS = ("8000", "8021", "9021", "9121")

WORKER = """
import json, select, sys, uuid
from pyraft.service import connect
from web import place

with connect(seconds=120) as cluster:
    while not select.select([sys.stdin], [], [], 0.1)[0]:
        id = uuid.uuid4().hex
        print(json.dumps({f"orders/{id}": cluster.transact(place, id, "tea").model_dump()}), flush=True)
    print(json.dumps(cluster.kv.items()))
"""
"""Orders until its input ends, and prints each that was acknowledged; then all keys. Any error ends it."""


def resources(file):
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all((DEPLOY / file).read_text())}


def image_command():
    return json.loads(re.search(r"^CMD (.+)", (DEPLOY / "Dockerfile").read_text(), re.M)[1])


def unit_values(key, unit="shop.service"):
    return re.findall(rf"^{key}=(.*)", (DEPLOY / unit).read_text(), re.M)


def printed(title, start, page="docs/operating.md"):
    """Return the rest of the line that begins with `start`, in a titled block of the manual."""
    (rest,) = re.findall(rf"^{re.escape(start)}(.*)", code_of(page, title), re.M)
    return rest


def pod_of_job(file):
    (job,) = (one["spec"] for (kind, _), one in resources(file).items() if kind in ("Job", "CronJob"))
    return (job["jobTemplate"]["spec"] if "jobTemplate" in job else job)["template"]


class Replicas(Supervisor):
    """Replicas by their number. A subclass reads `environment` and `is_ready` from its file."""

    def __init__(self, folder):
        super().__init__({})
        self.folder = folder
        self.ports = dict(zip(PORTS, map(str, free_ports(len(PORTS))), strict=True))
        self.acknowledged = {}
        self.worker = None
        for name in ("data.py", "shop.py", "web.py"):
            (folder / name).write_text(code_of("docs/service/guide.md", name))
        shutil.copy(DEPLOY / "backup.sh", folder)
        self.backups = folder / "backups"
        self.backups.mkdir()
        (folder / "secret").mkdir()
        self.secret = self.run_program("pyraft", "secret").strip()
        self.store("secret/value", self.secret)

    def store(self, name, text):
        """Replace a file at once, as the kubelet does."""
        write_secret(self.folder / "next", text.encode())
        (self.folder / "next").replace(self.folder / name)

    def volume(self, number):
        return self.folder / f"data-{number}"

    def mounts(self, number):
        return {"/data": self.volume(number)}

    def local(self, text, number, mounts=None):
        """Return `text` of replica `number`, or of a job, with the addresses, ports and paths of this machine."""
        text = re.sub(r"\b(0\.0\.0\.0|127\.0\.0\.1)\b", f"shop-{number}", text)
        text = re.sub(r"\bshop-(\d)(\.shop-nodes)?\b", r"127.0.0.1\1", text)
        text = re.sub(rf"(?:^|(?<=:))({'|'.join(PORTS)})\b", lambda found: self.ports[found[1]], text)
        mounts = self.mounts(number) if mounts is None else mounts
        paths = "|".join(map(re.escape, mounts))
        return re.sub(rf"(?<!\S)({paths})(?![^/\s])", lambda found: str(mounts[found[1]]), text)

    def run_once(self, command, environment, mounts):
        """Run a job, which has only these variables and mounts."""
        variables = {name: self.local(value, 0, mounts) for name, value in environment.items()}
        return self.attempt(*(self.local(word, 0, mounts) for word in command), **variables)

    def variables(self, number):
        return {name: self.local(value, number) for name, value in self.environment(number).items()}

    def command(self, number):
        return [self.local(word, number) for word in image_command()]

    def start(self, number):
        self.volume(number).mkdir(exist_ok=True)
        log = self.folder / f"{number}.log"
        self.nodes.pop(number, None)
        self.nodes[number] = Child(log=log, cwd=self.folder, environment=self.variables(number))
        super().start(number)

    def stop(self, number):
        assert super().stop(number, PATIENCE) in (0, -signal.SIGTERM), self.tail(number)

    def empty(self, number):
        shutil.rmtree(self.volume(number))

    def attempt(self, *command, **variables):
        how = {"cwd": self.folder, "env": os.environ | variables, "timeout": PATIENCE}
        return subprocess.run(command, text=True, capture_output=True, check=False, **how)

    def run_program(self, *command, **variables):
        done = self.attempt(*command, **variables)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def execute(self, number, command):
        """Run a command inside of a replica."""
        return self.attempt(*(self.local(word, number) for word in shlex.split(command)), **self.variables(number))

    def members(self):
        """Wait until `status --check` passes; return the ids of the voters and of the learners by replica."""
        done = self.until(lambda: (one := self.execute(0, "pyraft status --check --json")).returncode == 0 and one)
        status = json.loads(done.stdout)
        numbers = {node["id"]: int(node["address"].partition(":")[0][-1]) for node in status["nodes"]}
        return [{numbers[id]: id for id in status["groups"][0][role]} for role in ("voters", "learners")]

    def ask(self, number, method, scheme, port, path, seconds=PATIENCE):
        """Return the status and the body of an answer; 0 if there is none. It shows and checks no certificate."""
        address = self.local(f"0.0.0.0:{port}", number)
        if scheme == "HTTPS":
            connection = HTTPSConnection(address, timeout=seconds, context=ssl._create_unverified_context())
        else:
            connection = HTTPConnection(address, timeout=seconds)
        with suppress(OSError, HTTPException), closing(connection):
            connection.request(method, path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()
        return 0, ""

    def order_at(self, number):
        """Order through the application in a replica, which then has applied all earlier writes."""
        id = f"web-{len(self.acknowledged)}"
        path = f"/orders/{id}/tea"
        body = self.until(lambda: (got := self.ask(number, "PUT", "HTTP", 8000, path))[0] == 200 and got[1])
        self.acknowledged[f"orders/{id}"] = json.loads(body)

    def until(self, condition):
        def check():
            self.check()
            assert self.worker is None or self.worker.poll() is None, "a call of the worker has failed"

        return blocking_until(condition, seconds=PATIENCE, every=0.1, check=check)

    def wait_until_ready(self):
        self.until(lambda: all(map(self.is_ready, reversed(self.running()))))  # the newest first: it saves probes

    def give_credential(self, secret):
        self.store("credential", self.run_program("pyraft", "credential", PYRAFT_SECRET=secret))

    @contextmanager
    def load(self):
        """Run a worker that has only a credential. Afterwards, all that was ever acknowledged is there, once."""
        variables = {
            "PYRAFT_ADDRESSES": ",".join(self.local("0.0.0.0:8021", number) for number in range(3)),
            "PYRAFT_CREDENTIAL_FILE": str(self.folder / "credential"),
        }
        how = {"cwd": self.folder, "env": os.environ | variables, "stdin": subprocess.PIPE}
        output = self.folder / "worker.out"
        with output.open("w") as file, subprocess.Popen([sys.executable, "-c", WORKER], stdout=file, **how) as worker:
            self.worker = worker
            try:
                yield
                self.wait_for_the_worker()
                worker.stdin.close()
                assert worker.wait(PATIENCE) == 0
            finally:
                worker.kill()
                self.worker = None
        *orders, state = map(json.loads, output.read_text().splitlines())
        for order in orders:
            self.acknowledged |= order
        assert {key: value for key, value in state.items() if key.startswith("orders/")} == self.acknowledged
        numbers = sorted(order["number"] for order in self.acknowledged.values())
        assert numbers == list(range(1, state["products/tea"]["sold"] + 1))

    def wait_for_the_worker(self):
        def count():
            return (self.folder / "worker.out").read_text().count("\n")

        before = count()
        self.until(lambda: count() > before + 1)


class Kubernetes(Replicas):
    """Does with kubernetes.yaml what the controller of StatefulSets and the kubelet do."""

    def __init__(self, folder):
        found = resources("kubernetes.yaml")
        self.spec = found["StatefulSet", "shop"]["spec"]
        self.budget = found["PodDisruptionBudget", "shop"]["spec"]["maxUnavailable"]
        (self.container,) = self.spec["template"]["spec"]["containers"]
        self.has_started = set()
        super().__init__(folder)

    def mounts(self, number, container=None):
        sources = {"data": self.volume(number), "secret": self.folder / "secret"}
        return {one["mountPath"]: sources[one["name"]] for one in (container or self.container)["volumeMounts"]}

    def environment(self, number):
        fields, known = {"metadata.name": f"shop-{number}"}, {}
        for one in self.container["env"]:
            text = one["value"] if "value" in one else fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
            known[one["name"]] = re.sub(r"\$\((\w+)\)", lambda found: known.get(found[1], found[0]), text)
        return known

    def set_variable(self, name, value):
        next(one for one in self.container["env"] if one["name"] == name)["value"] = value

    def start(self, number):
        self.has_started.discard(number)
        super().start(number)

    def probe(self, number, kind):
        probe = self.container[f"{kind}Probe"]
        get = probe["httpGet"]
        port = next(one["containerPort"] for one in self.container["ports"] if one["name"] == get["port"])
        return self.ask(number, "GET", get["scheme"], port, get["path"], probe.get("timeoutSeconds", 1))

    def readiness(self, number):
        """Return the answer to the readiness probe. No pod that has started may fail its liveness probe."""
        if number not in self.has_started and self.probe(number, "startup")[0] != 200:
            return 0, ""
        self.has_started.add(number)
        tries = range(self.container["livenessProbe"]["failureThreshold"])
        assert any(self.probe(number, "liveness")[0] == 200 for _ in tries), self.tail(number)
        return self.probe(number, "readiness")

    def is_ready(self, number):
        return self.readiness(number)[0] == 200

    def wait_for_reason(self, number, text):
        self.until(lambda: (answer := self.readiness(number))[0] == 503 and text in answer[1])

    def scale(self, replicas):
        for number in sorted(self.running(), reverse=True):
            if number >= replicas:
                self.stop(number)
        for number in sorted(set(range(replicas)) - set(self.running())):
            if self.spec.get("podManagementPolicy") != "Parallel":
                self.wait_until_ready()
            self.start(number)

    def wait_for_the_budget(self, number):
        """Return as soon as pod `number` may be evicted."""
        others = [one for one in self.running() if one != number]
        self.until(lambda: sum(not self.is_ready(one) for one in others) < self.budget)

    def roll(self):
        """Restart the pods from the last to the first, each as soon as the one before is ready."""
        for number in sorted(self.running(), reverse=True):
            self.stop(number)
            self.start(number)
            self.wait_until_ready()

    def run_job(self, survivor, file="recover.yaml"):
        """Run a job on the volume of one pod. Its placeholder is the one that the manual replaces."""
        title = {"recover.yaml": "Recover the survivor", "readmit.yaml": "Readmit the old replicas"}[file]
        (placeholder,) = re.findall(rf"sed s/(\w+)/\S+/ {file} ", code_of("docs/operating.md", title))
        text = (DEPLOY / file).read_text().replace(placeholder, f"shop-{survivor}")
        pod = yaml.safe_load(text)["spec"]["template"]["spec"]
        (container,), (volume,), (claim,) = pod["containers"], pod["volumes"], self.spec["volumeClaimTemplates"]
        assert volume["persistentVolumeClaim"]["claimName"] == f"{claim['metadata']['name']}-shop-{survivor}"
        assert container["image"] == self.container["image"]
        assert self.mounts(survivor, container).items() <= self.mounts(survivor).items()
        return self.attempt(*(self.local(word, survivor) for word in container["command"]))

    def recover(self, number):
        return self.run_job(number)

    def readmit(self, number):
        return self.run_job(number, "readmit.yaml")

    def back_up(self):
        return self._run_pod("backup.yaml")

    def restore(self, backup):
        placeholder = printed("Restore on Kubernetes", "sed s/CHOSEN/").removesuffix(
            "/ restore.yaml | kubectl create -f -"
        )
        return self._run_pod("restore.yaml", chosen=placeholder.replace("$BACKUP", backup))

    def _run_pod(self, file, chosen=""):
        pod = pod_of_job(file)["spec"]
        (container,) = pod["containers"]
        assert container["image"] == self.container["image"]
        stored = {"data-shop-0": self.volume(0), "shop-backups": self.backups, "shop": self.folder / "secret"}
        sources = {
            one["name"]: one["secret"]["secretName"] if "secret" in one else one["persistentVolumeClaim"]["claimName"]
            for one in pod["volumes"]
        }
        mounts = {one["mountPath"]: stored[sources[one["name"]]] for one in container["volumeMounts"]}
        environment = {one["name"]: one["value"] for one in container.get("env", [])}
        return self.run_once([word.replace("CHOSEN", chosen) for word in container["command"]], environment, mounts)


class Compose(Replicas):
    def services(self):
        text = re.sub(r"\$\{SHOP_SECRET:.*\}", self.secret, (DEPLOY / "compose.yaml").read_text())
        return yaml.safe_load(text)["services"]

    def service(self, number):
        return self.services()[f"shop-{number}"]

    def environment(self, number):
        return self.service(number)["environment"]

    def back_up(self):
        service = self.services()["backup"]
        (volume,) = service["volumes"]
        mounts = {volume.removeprefix("/mnt/backups:"): self.backups}
        return self.run_once(service["command"], service["environment"], mounts)

    def restore(self, backup):
        line = printed(
            "Restore with Compose or systemd", "docker compose run --rm --volume /mnt/backups:/backups:ro shop-0 "
        )
        mounts = self.mounts(0) | {"/backups": self.backups}
        return self.run_once(line.replace("$BACKUP", backup).split(), self.environment(0), mounts)

    def recover(self, number):
        return self.execute(number, printed("Recover with Compose or systemd", "docker compose run --rm shop-2 "))

    def readmit(self, number):
        return self.execute(number, printed("Readmit with Compose or systemd", "docker compose run --rm shop-0 "))

    def is_ready(self, number):
        _, *command = self.service(number)["healthcheck"]["test"]
        return self.execute(number, shlex.join(command)).returncode == 0


class Systemd(Replicas):
    def mounts(self, number):
        (state,), (credential,) = unit_values("StateDirectory"), unit_values("LoadCredential")
        self.store(f"secret/{credential.partition(':')[0]}", self.secret)
        return {f"/var/lib/{state}": self.volume(number), "/run/credentials/%n": self.folder / "secret"}

    def back_up(self):
        unit = "shop-backup.service"
        assert unit_values("LoadCredential", unit) == unit_values("LoadCredential")
        environment = dict(line.split("=", 1) for line in unit_values("Environment", unit))
        environment["PATH"] = environment["PATH"].replace("/opt/shop/env/bin", str(Path(sys.executable).parent))
        (line,), (writable,) = unit_values("ExecStart", unit), unit_values("ReadWritePaths", unit)
        return self.run_once(line.split(), environment, self.mounts(0) | {writable: self.backups})

    def restore(self, backup):
        line = printed("Restore with Compose or systemd", "sudo /opt/shop/env/bin/")
        mounts = self.mounts(0) | {"/mnt/backups": self.backups}
        return self.run_once(line.replace("$BACKUP", backup).split(), {}, mounts)

    def recover(self, number):
        return self._run_offline(number, "recover")

    def readmit(self, number):
        return self._run_offline(number, "readmit")

    def _run_offline(self, number, command):
        line = printed(f"{command.title()} with Compose or systemd", "sudo -u shop /opt/shop/env/bin/")
        return self.run_once(line.split(), {}, self.mounts(number))

    def environment(self, number):
        return dict(line.replace("%H", f"shop-{number}").split("=", 1) for line in unit_values("Environment"))

    def command(self, number):
        (line,) = unit_values("ExecStart")
        return [self.local(word, number) for word in line.removeprefix("/opt/shop/env/bin/").split()]

    def is_ready(self, number):
        return self.ask(number, "GET", "HTTPS", 9121, "/-/ready")[0] == 200
