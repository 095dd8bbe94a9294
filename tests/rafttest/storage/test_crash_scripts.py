"""`check_crashes` in a user's script, which it has to import again."""

import subprocess
import sys
from pathlib import Path

import pytest
from needs import needs_recorder

from examples import one_file_log
from rafttest.storage import check_crashes

SCRIPT = """
import os, sys
depth = int(os.environ.get("DEPTH", "0"))
os.environ["DEPTH"] = str(depth + 1)
if depth > 4:
    sys.exit("imported without end")
sys.path.append({examples!r})
from one_file_log import OneFileLog
from rafttest.storage import check_crashes

def open_store(directory):
    print("opening", flush=True)
    return OneFileLog(directory)

{call}
"""


def run_script(folder, call, *arguments):
    (folder / "mine.py").write_text(SCRIPT.format(examples=str(Path(one_file_log.__file__).parent), call=call))
    return subprocess.run(
        [sys.executable, *arguments], cwd=folder, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.slow
@needs_recorder
@pytest.mark.parametrize(
    ("store", "arguments"),
    [
        ("open_store", ["mine.py"]),
        ("open_store", ["-c", "import mine"]),
        pytest.param("'mine:open_store'", ["mine.py"], marks=[pytest.mark.long, pytest.mark.extended]),
        pytest.param("'mine.py:open_store'", ["mine.py"], marks=[pytest.mark.long, pytest.mark.extended]),
    ],
)
def test_check_crashes_without_a_main_guard_fails_once_with_advice_to_add_one(tmp_path, store, arguments):
    ended = run_script(tmp_path, f"check_crashes({store}, states=5)", *arguments)
    assert ended.returncode == 1
    assert ended.stderr.count("Traceback") == 1
    assert ended.stderr.endswith('under `if __name__ == "__main__":`\n')


@pytest.mark.slow
@needs_recorder
def test_check_crashes_completes_in_a_script_with_a_main_guard_even_if_the_tested_store_prints(tmp_path):
    ended = run_script(tmp_path, "if __name__ == '__main__': print(check_crashes(open_store, states=5))", "mine.py")
    assert "CrashReport(states=5," in ended.stdout, ended.stderr


@pytest.mark.parametrize("states", [0, -1])
def test_check_crashes_refuses_a_state_count_below_one(states):
    with pytest.raises(ValueError, match="nothing would be checked"):
        check_crashes(one_file_log.OneFileLog, states=states)


ON_A_RELATIVE_PATH = """
from pathlib import Path

def open_relative(directory):
    return OneFileLog(Path(os.path.relpath(directory)))

if __name__ == "__main__":
    os.chdir(sys.argv[1])
    print(check_crashes(open_relative, states=5))
"""


@pytest.mark.slow
@needs_recorder
@pytest.mark.parametrize("working_directory", [".", "/"])
def test_check_crashes_completes_for_a_store_that_uses_relative_paths(tmp_path, working_directory):
    ended = run_script(tmp_path, ON_A_RELATIVE_PATH, "mine.py", working_directory)
    assert "CrashReport(states=5," in ended.stdout, ended.stderr
