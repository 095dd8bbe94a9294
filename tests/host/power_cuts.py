"""Power failures during any work on files, with the recorder and the disk model of `check_crashes`.

`work(root)` runs in a recorded process, and calls `acknowledge` for what it has promised to keep. Then
`check(root, acknowledged)` gets each version of the files that a power failure may leave, with the promises made by
then. `work` is a function of a module that imports `PowerCuts`, or a `partial` of one.
"""

import ctypes
import json
import logging
import os
import pickle

from disk_setup import scratch

from rafttest.storage.disk import read_tree, write_tree
from rafttest.storage.life import Life, Mark, module_path
from rafttest.storage.promises import Promises
from rafttest.storage.recording import KILL, SYNC, Recorder, Replay

FAULTS = {"kill": KILL, "failed sync": SYNC}
_ACKNOWLEDGED = "acknowledged "


def acknowledge(**values):
    """Record promises. A later value replaces an earlier one of the same name."""
    data = pickle.dumps(Mark(_ACKNOWLEDGED + json.dumps(values)))
    ctypes.CDLL(None).crash_mark(data, ctypes.c_size_t(len(data)))


class PowerCuts:
    """All that `prepare(root)` writes is durable at the start. Work that returns has acknowledged `done`."""

    def __init__(self, check, prepare=lambda root: None, *, has_journal=False):
        self._check = check
        self._has_journal = has_journal
        self._seen = set()
        with scratch() as root:
            prepare(root)
            self._start = read_tree(root)

    def during(self, *works):
        """Run each work in a process of its own, and cut the power before each sync and at each end."""
        moments, _ = self._record([(work, 0, 0) for work in works])
        self._cut(moments)

    def after(self, *works):
        """Like `during`, but only at the end, and lose all that is not synced."""
        moments, _ = self._record([(work, 0, 0) for work in works])
        self._try(moments[-1], {})

    def after_each(self, fault, work, then):
        """Let `fault` stop `work` at each of its steps in turn, and cut the power while `then` goes on from there."""
        _, size = self._record([(work, 0, 0)])
        for step in range(1, 1 + (size.changes if fault == "kill" else size.syncs)):
            moments, _ = self._record([(work, FAULTS[fault], step), (then, 0, 0)])
            stopped = [moment for moment in moments if moment.life == 1][-1]
            left = {change.number for change in stopped.cut.pending()}
            for moment in moments:
                pending = moment.cut.pending()
                if moment.life == 2 and any(change.number in left for change in pending):
                    self._try(moment, _whole(change for change in pending if change.number not in left))
            assert "done" in _acknowledged(moments[-1]), "\n".join(moments[-1].story)
            self._try(moments[-1], {})

    @staticmethod
    def perform(root):
        """Do the work in the recorded process, which then ends as if it were killed."""
        logging.disable(logging.WARNING)
        work = pickle.loads((root.parent / "work").read_bytes())
        _still_open = work(root)  # A database would close itself, and sync, if it were collected.
        acknowledge(done=True)
        os._exit(0)

    def _record(self, lives):
        with scratch() as home:
            root, record = home.resolve() / "root", home / "record"
            write_tree(self._start, root)
            replay, moments = Replay(record, root, Promises(), has_journal=self._has_journal), []
            for work, fault, step in lives:
                (home / "work").write_bytes(pickle.dumps(work))
                # The recorder imports the target's module once, before it forks.
                target = f"{getattr(work, 'func', work).__module__}:PowerCuts.perform"
                life = Life(target, module_path(), str(root), str(root), str(record), 0, 0, False, fault, step)
                Recorder.of_process(os.getpid()).live(life)
                moments += replay.read(fault)
        return moments, replay.size

    def _cut(self, moments):
        """Of the unsynced changes, keep none, all, those of directories, each alone, and all but a lost or torn one."""
        for moment in moments:
            pending = moment.cut.pending()
            whole = _whole(pending)
            choices = [{}, whole, _whole(moment.cut.name_changes)]
            for change in pending:
                choices += [_whole([change]), whole | {change.number: 0}, whole | {change.number: 1}]
            for arrived in choices:
                self._try(moment, arrived)

    def _try(self, moment, arrived):
        tree, acknowledged = moment.cut.tree(arrived), _acknowledged(moment)
        state = hash((*acknowledged.items(), *(file for file in tree.items() if not file[0].endswith("raft.lock"))))
        if state in self._seen:
            return
        self._seen.add(state)
        with scratch() as home:
            write_tree(tree, home / "root")
            try:
                self._check(home / "root", acknowledged)
            except BaseException as error:
                lost = [change.text for change in moment.cut.pending() if arrived.get(change.number) != change.whole]
                error.add_note("\n".join([*moment.story[-60:], "the power fails, and these are lost or torn:", *lost]))
                raise


def _whole(changes):
    return {change.number: change.whole for change in changes}


def _acknowledged(moment):
    values = {}
    for line in moment.story:
        if line.startswith(_ACKNOWLEDGED):
            values |= json.loads(line.removeprefix(_ACKNOWLEDGED))
    return values
