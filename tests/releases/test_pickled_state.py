"""A `CoreState` that a release has pickled lacks the fields that were added since."""

from pathlib import Path

import interpreted
import pytest
from released_code import TODAY, V0_11, cases_since, run

PROGRAM = Path(__file__).parent / "programs" / "pickled_state.py"


@pytest.mark.slow
@pytest.mark.parametrize("release", cases_since(V0_11))
def test_leader_built_from_an_old_pickle_commits_its_pending_command_and_membership_change(release, tmp_path):
    """A pickle loads only in the kind of build that made it, and the releases run interpreted."""
    file = tmp_path / "state.pickle"
    original = run(release, PROGRAM, "save", file)
    loaded = run(TODAY, interpreted.__file__, PROGRAM.stem, "load", file, cwd=PROGRAM.parent)
    assert loaded == original == "[b'before', b'after'] (2,)\n"
