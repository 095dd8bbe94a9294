"""Old and new clients update a key that expires, while its node goes from the newest release to today's code."""

from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

import pytest
from released_code import NEWEST, TODAY, V0_18, run, start

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "expiring.py"


def test_transactions_work_throughout_a_roll_and_keep_an_expiry_after_the_upgrade(tmp_path):
    peer, address = (f"127.0.0.1:{port}" for port in free_ports(2))

    @contextmanager
    def running(version):
        with start(version, [PROGRAM, "node", tmp_path, peer, address], stdin=PIPE, stdout=PIPE, text=True) as node:
            try:
                assert node.stdout.readline() == "ready\n"
                yield node
                node.communicate(timeout=60)
            finally:
                node.kill()

    def outcomes(version):
        """Return what a write without a ttl, one with seconds, and one with KEEP have stored or raised."""
        return run(version, PROGRAM, "client", address).split()

    with running(V0_18):  # It leaves the service at level 3.
        pass
    with running(NEWEST):
        assert outcomes(TODAY) == ["ValueError", "1", "VersionError"]
    with running(TODAY) as node:
        assert outcomes(NEWEST) == outcomes(TODAY) == ["ValueError", "1", "VersionError"]
        print(file=node.stdin, flush=True)
        assert node.stdout.readline() == "upgraded\n"
        assert outcomes(NEWEST) == outcomes(TODAY) == ["ValueError", "1", "1"]
