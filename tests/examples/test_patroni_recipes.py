"""The configuration that examples/patroni/README.md leaves behind, without PostgreSQL."""

import os
import shutil
import subprocess

import pytest
import yaml
from code_blocks import ROOT, code_of
from patroni.exceptions import DCSError
from patroni.file_perm import pg_perm
from patroni.postgresql.mpp import get_mpp

from examples.patroni.pyraft import PyRaft
from pyraft.processes import free_ports

pytestmark = [pytest.mark.long, pytest.mark.posix]

os.umask(pg_perm.orig_umask)  # Importing Patroni has changed it, for all tests of this process.

OTHER_PROGRAMS = "patroni() { :; }; patronictl() { :; }; sleep() { :; }; pyraft() { :; }\n"


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
@pytest.mark.parametrize("file", ["patroni.yml", "replica.yml"])
def test_store_that_has_lost_its_data_after_the_first_start_does_not_begin_empty(file, tmp_path):
    """An empty store does not know the synchronous standby, so Patroni would promote whichever replica is up first."""
    (address,) = (f"127.0.0.1:{port}" for port in free_ports(1))
    alone = {"scope": "demo", "name": "pg1", "founders": [address], "advertise": address}
    alone |= {"data_dir": str(tmp_path / "raft"), "tick_seconds": 0.01}

    def store_sync_state(file, **options):
        section = yaml.safe_load((tmp_path / file).read_text())["pyraft"]
        del section["secret_file"]
        dcs = PyRaft(section | alone | options, get_mpp({}))
        with dcs.store:
            dcs.write_sync_state("pg1", ["pg2"], 0)
            return dcs.get_cluster().sync.sync_standby

    shutil.copy(ROOT / "examples/patroni/patroni.yml", tmp_path)
    assert store_sync_state("patroni.yml") == "pg2"
    typed = OTHER_PROGRAMS + code_of("examples/patroni/README.md", "Start")
    subprocess.run(["bash", "-ec", typed], cwd=tmp_path, check=True)
    assert store_sync_state(file) == "pg2"
    shutil.rmtree(tmp_path / "raft")
    with pytest.raises(DCSError):
        store_sync_state(file, retry_timeout=1)
