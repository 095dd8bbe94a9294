"""Copy a log of the example `durable_loop`, which came with pyraft 0.2 to 0.18, into a new `FileStorage`.

python -m examples.convert_words_log words.log DIRECTORY

Stop the program that writes the log first. The log stays as it is, and its committed words are printed.
"""

import json
import sys
from contextlib import closing
from pathlib import Path

from examples.file_storage import FileStorage
from pyraft import NO_LIMIT, MemoryStorage, RaftError, Ready
from pyraft.io import StorageExistsError
from raftpb import EntryType, decode_entry, decode_hard_state


def read_log(path: Path) -> Ready:
    """Return the whole log as one write. Each line of the file has the entries and the hard state of a Ready."""
    log = MemoryStorage()
    *lines, _ = path.read_bytes().split(b"\n")  # A last line without an end is torn, and was never acknowledged.
    for number, line in enumerate(lines, 1):
        try:
            entries, hard_state = json.loads(line)
            log.append([decode_entry(bytes.fromhex(entry)) for entry in entries])
            if hard_state:
                log.set_hard_state(decode_hard_state(bytes.fromhex(hard_state)))
        except (TypeError, ValueError, RaftError) as error:
            raise ValueError(f"line {number} of {path} is damaged: {error}") from error
    if log.last_index() == 0:
        raise ValueError(f"{path} holds no log")
    entries = log.entries(1, log.last_index() + 1, NO_LIMIT)
    return Ready(hard_state=log.initial_state()[0], entries=entries, must_sync=True)


def convert(path: Path, directory: Path) -> list[str]:
    """Copy the log at `path` into `directory`, which must not hold one yet. Return the committed words."""
    log = read_log(path)
    with closing(FileStorage(directory, create=True)) as storage:
        storage.save(log)
        committed = log.entries[: storage.initial_state()[0].commit]
    return [one.data.decode(errors="replace") for one in committed if one.type is EntryType.EntryNormal and one.data]


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python -m examples.convert_words_log LOG DIRECTORY")
    try:
        print(*convert(Path(sys.argv[1]), Path(sys.argv[2])))
    except StorageExistsError:
        sys.exit(f"{sys.argv[2]} holds a log already; name a new directory")
    except (OSError, ValueError, RaftError) as error:
        sys.exit(str(error))
