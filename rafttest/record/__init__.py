"""A recorder: a node in production records all its inputs, and you can run it again on another machine.

    node = RecordingNode(config, Path("recording"))     in place of RawNode(config)
    python -m rafttest replay recording/                runs it again; `--until N` stops at an input and shows the node

The behaviour of the core depends only on its inputs, so a recording contains the inputs and a starting state. Read the
modules in this order: `format` (the file, what survives a crash, what it costs); `calls` (the table of all recorded
calls); `node`, `journal` and `ring` (recording); `player` (replaying); `collaborators` and `answers` (what a core asks,
recorded and replayed); `output`, `state`, `codecs` and `values` (the bytes); `first_format` (older files).
"""

import pyraft
from pyraft.core.deprecated import moved_names
from rafttest.record.format import BadValueError, DamagedRecordingError, End, RecordingError, Segment, read_segment
from rafttest.record.node import SEGMENT_BYTES, TOTAL_BYTES, RecordingNode
from rafttest.record.player import Difference, Input, Player

__getattr__ = moved_names(__name__, {"NodeLike": ("pyraft.NodeLike", pyraft.NodeLike)})

__all__ = [
    "SEGMENT_BYTES",
    "TOTAL_BYTES",
    "BadValueError",
    "DamagedRecordingError",
    "Difference",
    "End",
    "Input",
    "NodeLike",
    "Player",
    "RecordingError",
    "RecordingNode",
    "Segment",
    "read_segment",
]
