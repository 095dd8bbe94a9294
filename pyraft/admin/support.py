"""Internal names that `pyraft.service` needs to show its data at the admin port. Not for applications."""

from pyraft.admin.metrics import Row, Values
from pyraft.admin.paging import Wanted, cursor_of

__all__ = ["Row", "Values", "Wanted", "cursor_of"]
