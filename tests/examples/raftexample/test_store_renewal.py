"""Certificates that are replaced while the store runs."""

from __future__ import annotations

import re
import shutil
import time
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import pytest
import trustme
from certificates import files_of_the_year
from store_cluster import StoreCluster

from examples.raftexample.client import Client, UnavailableError
from examples.raftexample.security.authority import make
from pyraft.net.pem_files import client_context


@pytest.mark.slow
def test_certificate_expiry_metric_updates_after_renewal_without_a_restart(tmp_path):
    def days_left():
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=client_context(certs / "ca.pem")))
        with opener.open(f"{cluster.url(1)}/-/metrics") as answer:
            ends = re.findall(r"\nraftexample_certificate_end_timestamp_seconds\S+ (\S+)", answer.read().decode())
        return [round((float(end) - time.time()) / 86400) for end in ends]

    certs, new = tmp_path / "certs", tmp_path / "new"
    make(certs, [1], days=10)
    make(new, [1], days=90)
    files = {"cert": "node-1.pem", "key": "node-1.key", "trusted-ca": "ca.pem"}
    options = [f"--{use}{kind}-file={certs / name}" for use in ("", "peer-") for kind, name in files.items()]
    with StoreCluster(tmp_path, 1, *options) as cluster:
        shutil.copy(new / "node-1.pem", certs)
        assert days_left() == [10, 10], "its key has not come yet"
        for name in ("node-1.key", "ca.pem"):
            shutil.copy(new / name, certs)
        assert days_left() == [90, 90]


@pytest.mark.slow
def test_the_client_says_to_renew_an_expired_certificate_of_a_node(tmp_path):
    async def scenario():
        async with Client(cluster.urls(), authority=tls.authority) as client:
            with pytest.raises(UnavailableError, match="has expired: renew it"):
                await client.get(1, "key")

    tls = files_of_the_year(tmp_path, "127.0.0.1", trustme.CA(), 2020)
    with StoreCluster(tmp_path, 1, f"--cert-file={tls.certificate}", f"--key-file={tls.key}") as cluster:
        cluster.run(scenario())
