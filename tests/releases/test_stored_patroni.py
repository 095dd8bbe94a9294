"""Today's `examples/patroni` reads the keys that a release has stored."""

import json
from pathlib import Path

import pytest
from released_code import TODAY, V0_9, cases_since, run

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "patroni_keys.py"


@pytest.mark.parametrize("release", cases_since(V0_9))
def test_keys_stored_by_an_old_release_keep_their_values_and_versions(tmp_path, release):
    ports = free_ports(2)

    def cluster(version, action):
        return json.loads(run(version, PROGRAM, action, tmp_path / "data", *ports).splitlines()[-1])

    written = cluster(release, "write")
    assert cluster(TODAY, "read") == written
