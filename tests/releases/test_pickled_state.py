"""A `CoreState` that a release has pickled keeps its fields, and lacks those that were added since."""

from pathlib import Path

import interpreted
import pytest
from released_code import TODAY, V0_11, cases_since, run

PROGRAM = Path(__file__).parent / "programs" / "pickled_state.py"


@pytest.mark.slow
@pytest.mark.parametrize("release", cases_since(V0_11))
def test_leader_built_from_an_old_pickle_commits_its_pending_command_and_membership_change(release, tmp_path):
    """A pickle loads only in the kind of build that made it, and the releases run interpreted."""
    original = run(release, PROGRAM, "save", tmp_path)
    loaded = run(TODAY, interpreted.__file__, PROGRAM.stem, "load", tmp_path, cwd=PROGRAM.parent)
    assert loaded == original == f"[b'before', b'after'] (2,)\n[3] {release != V0_11}\n"
