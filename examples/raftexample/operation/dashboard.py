"""Dashboard: `/-/dashboard`, the page of `pyraft.admin`."""

from pyraft.admin import Dashboard

__all__ = ["Dashboard"]
