"""Defines `copy_of`, by which a program tells a table that an object is a copy."""

from __future__ import annotations

from typing import TypeVar

from pyraft.service.calls.open_transaction import open_attempt
from pyraft.service.records.origins import ORIGINS
from pyraft.service.records.value_trees import record_in
from pyraft.service.tables.attempt import Attempt

T = TypeVar("T")


def copy_of(original: object, copy: T) -> T:
    """State that an object is a changed copy of a record that you have read, so that it keeps the unknown fields.

    The copy may be of another class. A record within it keeps its own unknown fields if it is the object that you read,
    or is unchanged and in the same place. Call `copy_of` for each changed copy of a nested record too.

    Args:
        original: An object that a table has returned, a record within one, or an earlier copy.
        copy: The object that takes its place.

    Returns:
        `copy` itself.

    Example:
        ```python
        order = await tx.get(orders, "o-17")
        tx.set(orders, "o-17", copy_of(order, replace(order, item="coffee")))
        ```
    """
    old, new = record_in(original), record_in(copy)
    if old is not None and new is not None and old is not new:
        ORIGINS.add_copy(old, new)
        if isinstance(attempt := open_attempt(), Attempt):  # Only it knows the records without unknown fields.
            attempt.records.note_copy(old, new)
    return copy
