"""Opens the pickles of a dataclass from before it got further fields."""

from __future__ import annotations

from dataclasses import fields

__all__ = ["default_added_fields"]


def default_added_fields(kind: type) -> None:
    """Let a frozen dataclass with slots load a pickle that lacks its last fields, which get their defaults."""

    def unpickle(instance: object, values: list[object]) -> None:
        for position, field in enumerate(fields(kind)):
            object.__setattr__(instance, field.name, values[position] if position < len(values) else field.default)

    kind.__setstate__ = unpickle  # type: ignore[attr-defined]
