"""The applications `raftexample` and `shardkv`, as they are installed.

Their source is in the checkout's `examples/`, and setup.py copies it here. In a checkout or an editable install they
are found where they are.
"""

from pathlib import Path

_HERE = Path(__file__).parent
if not (_HERE / "raftexample").is_dir():
    __path__.append(str(_HERE.parents[1] / "examples"))
