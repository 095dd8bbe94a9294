"""The advice of raftexample's operating guide for nginx, and what happens without it."""

import shutil
import subprocess
import time
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest
from plain_http import ask, relay, send
from store_cluster import StoreCluster
from waiting import blocking_until

from pyraft.processes import free_ports

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
CONFIGURATION = """
daemon off; master_process off; pid pid; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    upstream store { %s }
    server { listen 127.0.0.1:%d; location / { proxy_pass http://store; } }
}
"""

pytestmark = [pytest.mark.long, pytest.mark.posix, pytest.mark.skipif(not NGINX, reason="needs nginx")]


@contextmanager
def nginx(directory, urls, options=""):
    """Yield the URL of a plain proxy, whose first request goes to the first of `urls`."""
    (port,) = free_ports(1)
    servers = " ".join(f"server {urlsplit(url).netloc} {options};" for url in urls)
    (directory / "nginx.conf").write_text(CONFIGURATION % (servers, port))
    with subprocess.Popen([NGINX, "-p", directory, "-e", "stderr", "-c", "nginx.conf"]) as process:
        try:
            blocking_until(lambda: (directory / "pid").exists() or process.poll() is not None)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


@pytest.mark.parametrize("has_key", [True, False])
def test_put_that_nginx_repeats_by_default_fails_its_own_condition_unless_it_has_a_key(tmp_path, has_key):
    lost = []

    def lose_the_answer(request):
        lost.append(request.forward())
        return b""

    with StoreCluster(tmp_path, 1) as cluster:
        url, headers = cluster.url(cluster.leader()), {"If-None-Match": "*"}
        if has_key:
            headers["Idempotency-Key"] = f"{ask(url, 'POST', '/-/sessions')['session']}-1"
        with relay(url, lose_the_answer) as dying, nginx(tmp_path, [dying, url]) as proxy:
            status, _ = send(proxy, "PUT", "/lock", b"me", headers)
        assert (len(lost), send(url, "GET", "/lock")) == (1, (200, b"me"))
    assert status == (204 if has_key else 412)


@pytest.mark.parametrize("waits", [True, False])
def test_rolling_restart_leaves_nginx_no_node_unless_the_operator_waits_for_the_fail_timeout(tmp_path, waits):
    """The timeout is short for the operator who waits, and for the other too long for any machine to outlast it."""
    seconds, statuses = 1 if waits else 600, set()
    with (
        StoreCluster(tmp_path, 3) as cluster,
        nginx(tmp_path, cluster.urls().values(), f"fail_timeout={seconds}s") as proxy,
    ):
        for id in (1, 2, 3):
            cluster.leader()
            if waits and id > 1:
                time.sleep(seconds)
            cluster.stop(id)
            statuses |= {send(proxy, "GET", "/-/keys")[0] for _ in range(6)}
            cluster.restart(id)
    assert statuses == ({200} if waits else {200, 502})
