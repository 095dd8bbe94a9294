"""The log of a release's `examples/durable_loop.py` opens today, through `examples/convert_words_log.py`."""

from contextlib import closing

import pytest
from released_code import TODAY, V0_2, V0_18, run

from examples.file_storage import FileStorage
from pyraft import Config, RawNode
from raftpb import EntryType, decode_change

pytestmark = pytest.mark.long


def words_after_a_restart(directory, new_word):
    words = []
    with closing(FileStorage(directory)) as storage:
        node = RawNode(Config(id=1, storage=storage))
        for action in (node.tick, node.campaign, lambda: node.propose(new_word.encode())):
            action()
            while node.has_ready():
                storage.save(ready := node.ready())
                for entry in ready.committed_entries:
                    if entry.type is not EntryType.EntryNormal:
                        node.apply_conf_change(decode_change(entry))
                    elif entry.data:
                        words.append(entry.data.decode())
                node.advance()
    return words


@pytest.mark.parametrize("release", [V0_2, V0_18])
def test_converted_log_has_all_words_and_a_node_goes_on_with_it(tmp_path, release):
    log, directory = tmp_path / "words.log", tmp_path / "converted"
    run(release, "-m", "examples.durable_loop", log, "one", "два")
    assert run(release, "-m", "examples.durable_loop", log, "three") == "one два three\n"
    log.write_bytes(stored := log.read_bytes() + b'[["08')  # A power failure has torn the last line.

    assert run(TODAY, "-m", "examples.convert_words_log", log, directory) == "one два three\n"
    assert words_after_a_restart(directory, "four") == ["one", "два", "three", "four"]
    assert "name a new directory" in run(TODAY, "-m", "examples.convert_words_log", log, directory, code=1)
    assert words_after_a_restart(directory, "five")[3:] == ["four", "five"]
    assert log.read_bytes() == stored
