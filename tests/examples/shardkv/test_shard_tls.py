"""A store whose nodes and clients speak TLS."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
import trustme
from certificates import files

from examples.shardkv import ctl
from examples.shardkv.node import Node
from examples.shardkv.routes import Routes
from pyraft.host import HostOptions, NotServedError
from pyraft.processes import free_ports


@pytest.mark.slow
def test_client_without_a_certificate_is_not_served(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    authority = trustme.CA()
    peer, server = (f"127.0.0.1:{port}" for port in free_ports(2))
    options = HostOptions(
        cluster="shards",
        node=1,
        founders={1: peer},
        data_dir=tmp_path / "1",
        client_address=server,
        tick_seconds=0.02,
        tls=files(tmp_path, "node-1", authority),
    )
    own = files(tmp_path, "operator", authority)
    given = [f"--tls-ca={own.authority}", f"--tls-cert={own.certificate}", f"--tls-key={own.key}"]

    async def scenario() -> None:
        async with await Node.open(options, [server], slots=4) as node:
            while not node.agent.map.nodes:
                await asyncio.sleep(0.02)
            assert await ctl.run(["--servers", server, *given, "status"]) == 0
            async with Routes([server], 0.5) as stranger:
                with pytest.raises(NotServedError):
                    await stranger.refresh()

    asyncio.run(asyncio.wait_for(scenario(), 60))
    assert f"node 1 at {server}" in capsys.readouterr().out


def test_ctl_refuses_an_incomplete_set_of_tls_flags(capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl.main(["--tls-ca", "ca.pem", "status"]) == 1
    assert "TLS needs all of --tls-ca, --tls-cert and --tls-key" in capsys.readouterr().err
