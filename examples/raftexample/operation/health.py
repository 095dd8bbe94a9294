"""Health: `/-/health` and `/-/ready`, as `pyraft.admin` answers them."""

from typing import Final

from pyraft.admin import Health

__all__ = ["MAX_AGE_SECONDS", "Health"]

MAX_AGE_SECONDS: Final = 5.0
"""A node whose state may be older than that is not ready."""
