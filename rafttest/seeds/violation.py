"""Violation: the error that says which law was broken."""

from __future__ import annotations

from pyraft.core.deprecated import renamed_attribute


class Violation(Exception):  # noqa: N818
    """The simulation violated an invariant. `law` is its name (S1, L1, ...), and `detail` says what happened."""

    invariant = renamed_attribute("Violation.invariant", "law")

    def __init__(self, law: str, detail: str) -> None:
        super().__init__(f"{law}: {detail}")
        self.law = law
        self.detail = detail

    def __reduce__(self) -> tuple[type, tuple[str, str]]:
        return (type(self), (self.law, self.detail))


def demand(holds: bool, law: str, detail: str) -> None:
    """Raise Violation unless `holds`. For rare checks: the text is made either way."""
    if not holds:
        raise Violation(law, detail)
