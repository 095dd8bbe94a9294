"""Refuses a new snapshot that would leave the log too little disk space."""

from __future__ import annotations

import errno
from typing import Final

_MIN_FREE: Final = 32 << 20

_FREE_SHARE: Final = 32
"""A new snapshot must leave `_MIN_FREE` bytes free, or its size divided by `_FREE_SHARE` if that is less. A full disk
stops the node when the log writes, whereas a snapshot that does not fit is just removed.
"""


def check_space(left: int, size: int) -> None:
    """Raise OSError if the `left` free bytes after a snapshot of `size` bytes are too few for the log."""
    least = min(_MIN_FREE, size // _FREE_SHARE)
    if left < least:
        raise OSError(errno.ENOSPC, f"the disk has no space for a snapshot; {least} bytes stay free for the log")
