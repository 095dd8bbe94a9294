"""The uses, by area. Each module's `uses` yields them, and keeps what they share alive until the last is timed."""

from typing import Final

AREAS: Final = ("codec", "storage", "core", "network", "traces", "checks", "store", "host", "service", "starts")
