"""With `--go-compat`, the commands in the README of etcd's raftexample work as they stand."""

from __future__ import annotations

import http.client
import time

import pytest

from examples.raftexample.chaos.cluster_processes import ClusterProcesses
from examples.raftexample.settings import parse

THREE = "http://127.0.0.1:1,http://127.0.0.1:2,http://127.0.0.1:3"


@pytest.mark.parametrize(
    "line",
    [
        f"--id 3 --cluster {THREE} --port 7 --join",
        f"--join --id=3 --cluster={THREE} --port=7",
        f"-id 3 -cluster {THREE} -join -port=7",
        f"-id 3 -cluster {THREE} -port 7 -join=true",
    ],
)
def test_bare_join_flag_needs_go_compat_and_takes_its_addresses_from_the_cluster_flag(line, capsys):
    settings = parse([*line.split(), "--go-compat"], {})
    assert (settings.id, settings.port, settings.cluster) == (3, 7, {})
    assert (settings.advertise, settings.join) == ("127.0.0.1:3", ["127.0.0.1:1", "127.0.0.1:2"])
    with pytest.raises(SystemExit, match="2"):
        parse(line.split(), {})
    way_out = capsys.readouterr().err.partition("needs --go-compat: use ")[2]
    advised = parse(["--id", "3", *way_out.split()], {})
    assert (advised.advertise, advised.join) == (settings.advertise, settings.join)


def test_with_join_set_to_false_the_cluster_flag_lists_the_initial_members():
    settings = parse(["--cluster", THREE, "--join=false"], {})
    assert (list(settings.join), sorted(settings.cluster)) == ([], [1, 2, 3])


class Readme:
    """Nodes that get Go's four flags, and requests as curl sends them."""

    def __init__(self, cluster):
        self.cluster = cluster

    def start(self, id, size, *more):
        nodes = self.cluster.nodes
        urls = ",".join(nodes[one].peer_url for one in range(1, size + 1))
        line = ["--id", str(id), "--cluster", urls, "--port", str(nodes[id].port), *more]
        self.cluster.start(id, [*self.cluster.command(id)[:3], "--go-compat", "--data-dir", str(nodes[id].data), *line])

    def curl(self, id, method, path, body=None):
        """Return the first answer of a node that has started and has a leader."""
        deadline = time.monotonic() + 60
        while True:
            connection = http.client.HTTPConnection("127.0.0.1", self.cluster.nodes[id].port, timeout=30)
            try:
                connection.request(method, path, body, {"Content-Type": "application/x-www-form-urlencoded"})
                answer = connection.getresponse()
                if answer.status != 503:
                    return answer.status, answer.read()
            except ConnectionRefusedError:
                pass
            finally:
                connection.close()
            assert time.monotonic() < deadline, self.cluster.tail(id)
            time.sleep(0.1)


@pytest.mark.long
def test_single_node_serves_put_and_get_as_in_the_go_readme(tmp_path):
    with ClusterProcesses(tmp_path, 1) as cluster:
        go = Readme(cluster)
        go.start(1, 1)
        assert go.curl(1, "PUT", "/my-key", "hello") == (204, b"")
        assert go.curl(1, "GET", "/my-key") == (200, b"hello")
        assert go.curl(1, "GET", "/other")[0] == 404


@pytest.mark.long
def test_cluster_serves_through_a_node_failure_and_membership_changes(tmp_path):
    with ClusterProcesses(tmp_path, 4) as cluster:
        go = Readme(cluster)
        for id in (1, 2, 3):
            go.start(id, 3)
        assert go.curl(1, "PUT", "/my-key", "foo")[0] == 204
        cluster.kill(2)
        assert go.curl(1, "PUT", "/my-key", "bar")[0] == 204
        assert go.curl(3, "GET", "/my-key") == (200, b"bar")
        go.start(2, 3)
        assert go.curl(2, "GET", "/my-key") == (200, b"bar")

        assert go.curl(1, "POST", "/4", cluster.nodes[4].peer_url) == (204, b"")
        go.start(4, 4, "--join")
        assert go.curl(4, "GET", "/my-key") == (200, b"bar")
        assert go.curl(1, "DELETE", "/3") == (204, b"")
        assert cluster.wait(3, 60) == 0, "a removed node ends"
        for more in (["--join"], []):
            cluster.kill(4)
            go.start(4, 4, *more)
            assert go.curl(4, "PUT", "/my-key", "baz")[0] == 204
        assert go.curl(2, "GET", "/my-key") == (200, b"baz")


@pytest.mark.long
@pytest.mark.parametrize("leads", [True, False])
def test_node_that_removes_itself_exits_0_and_the_remaining_node_accepts_writes(tmp_path, leads):
    with ClusterProcesses(tmp_path, 2) as cluster:
        go = Readme(cluster)
        for id in (1, 2):
            go.start(id, 2)
        assert go.curl(1, "PUT", "/my-key", "foo")[0] == 204
        assert go.curl(1, "POST", f"/-/transfer?to={1 if leads else 2}")[0] == 200
        # A node can hear of its removal before it applies it. It then answers 503, and the repetition with 410.
        assert go.curl(1, "DELETE", "/1")[0] in (204, 410)
        assert cluster.wait(1, 60) == 0
        assert go.curl(2, "PUT", "/my-key", "bar")[0] == 204
