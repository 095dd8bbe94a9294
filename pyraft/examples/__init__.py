"""The installed examples: `own_loop`, `raftexample` and `shardkv`.

Their source is in the repository's `examples/`, and setup.py copies it here. In a checkout or an editable install, they
are imported directly from `examples/`.
"""

from pathlib import Path

_HERE = Path(__file__).parent
if not (_HERE / "raftexample").is_dir():
    __path__.append(str(_HERE.parents[1] / "examples"))
