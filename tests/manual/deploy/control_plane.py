"""The control plane of Kubernetes as processes on loopback. Its machines are only records, so no container runs."""

import json
import secrets
import subprocess
from contextlib import ExitStack

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from waiting import blocking_until

from pyraft.processes import free_ports

TIMEOUT = 90


class ControlPlane(ExitStack):
    """etcd, the API server, the scheduler and some controllers from the folder `programs`. Closing it ends them."""

    def __init__(self, programs, home):
        super().__init__()
        self.programs = programs
        self.home = home
        self.config = f"--kubeconfig={home}/config"
        self.namespace = "default"
        self.processes = {}

    def start(self):
        home = self.home
        clients, peers, api = free_ports(3)
        store, peer = f"http://127.0.0.1:{clients}", f"http://127.0.0.1:{peers}"
        self._write_credentials(api)
        self._start(
            "etcd",
            f"--data-dir={home}/etcd",
            f"--listen-client-urls={store}",
            f"--advertise-client-urls={store}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )
        self._start(
            "kube-apiserver",
            f"--etcd-servers={store}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={api}",
            "--endpoint-reconciler-type=none",  # the others refuse a loopback address
            "--service-cluster-ip-range=10.0.0.0/24",
            f"--cert-dir={home}",
            f"--token-auth-file={home}/tokens",
            f"--service-account-key-file={home}/key",
            f"--service-account-signing-key-file={home}/key",
            "--service-account-issuer=test",
            "--disable-admission-plugins=TaintNodesByCondition",  # no kubelet reports that a machine is ready
        )
        self.until(lambda: self._attempt("get", "--raw=/readyz").returncode == 0)
        without_port = (self.config, "--secure-port=0", "--leader-elect=false")
        self._start("kube-scheduler", *without_port)
        self._start(
            "kube-controller-manager",
            *without_port,
            "--controllers=statefulset,job,serviceaccount,persistentvolume-binder",
            f"--flex-volume-plugin-dir={home}/plugins",
        )

    def _write_credentials(self, port):
        token = secrets.token_hex()
        (self.home / "tokens").write_text(f"{token},admin,1,system:masters\n")
        form = (serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL)
        key = ec.generate_private_key(ec.SECP256R1()).private_bytes(*form, serialization.NoEncryption())
        (self.home / "key").write_bytes(key)
        server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": f"{self.home}/apiserver.crt"}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "users": [{"name": "test", "user": {"token": token}}],
            "clusters": [{"name": "test", "cluster": server}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (self.home / "config").write_text(json.dumps(config))

    def _start(self, name, *arguments):
        with (self.home / f"{name}.log").open("wb") as log:
            how = {"stdout": log, "stderr": log, "env": {"HOME": str(self.home)}}
            process = self.enter_context(subprocess.Popen([self.programs / name, *arguments], **how))
        self.callback(process.kill)
        self.processes[name] = process

    def until(self, condition):
        def check():
            for name, process in self.processes.items():
                assert process.poll() is None, (self.home / f"{name}.log").read_text()[-2000:]

        return blocking_until(condition, seconds=TIMEOUT, every=0.3, check=check)

    def _attempt(self, *arguments, text=""):
        command = [self.programs / "kubectl", self.config, f"--namespace={self.namespace}", *arguments]
        how = {"input": text, "env": {"HOME": str(self.home)}, "timeout": TIMEOUT}
        return subprocess.run(command, text=True, capture_output=True, check=False, **how)

    def kubectl(self, *arguments, text=""):
        """Return the output. A warning, such as one of a deprecated field, fails too."""
        done = self._attempt(*arguments, text=text)
        assert (done.returncode, done.stderr) == (0, ""), done.stderr
        return done.stdout

    def _create(self, objects):
        self.kubectl("create", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def begin(self, workers, *, tainted):
        """Go on in a new namespace, with so many new machines, and with new volumes."""
        self.namespace = f"test-{secrets.token_hex(4)}"
        self.kubectl("delete", "--raw=/api/v1/nodes")
        machines = [_machine(f"worker-{number}") for number in range(workers)]
        if tainted:
            taint = {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}
            machines.insert(0, _machine("control-plane", taint))
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace, "labels": labels}}
        self._create([*machines, namespace, *(_volume(f"{self.namespace}-{number}") for number in range(6))])
        self.until(lambda: self._attempt("get", "serviceaccount", "default").returncode == 0)

    def placement(self, selector, count):
        """Wait until the scheduler has decided on `count` pods; return the machine of each, or why it has none."""

        def decided():
            pods = json.loads(self.kubectl("get", "pods", f"--selector={selector}", "--output=json"))["items"]
            places = [_place(pod) for pod in pods]
            return len(places) == count and all(places) and sorted(places)

        return self.until(decided)


def _place(pod):
    if "nodeName" in pod["spec"]:
        return pod["spec"]["nodeName"]
    reason = " ".join(one.get("message", "") for one in pod["status"].get("conditions", []))
    return "" if "persistentvolumeclaim" in reason.lower() else reason  # it is tried again once its claims are bound


def _machine(name, *taints):
    room = {"cpu": "64", "memory": "256Gi", "pods": "110"}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "spec": {"taints": taints},
        "status": {"capacity": room, "allocatable": room},
    }


def _volume(name):
    spec = {"capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/never-mounted"}}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
