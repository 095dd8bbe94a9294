"""Violation: the error that says which invariant was violated."""

from __future__ import annotations


class Violation(Exception):  # noqa: N818
    """The simulation violated an invariant.

    Attributes:
        invariant: The name of the invariant, such as S1 or L1.
        detail: What happened.
    """

    def __init__(self, law: str, detail: str) -> None:
        super().__init__(f"{law}: {detail}")
        self.invariant = law
        self.detail = detail

    @property
    def law(self) -> str:
        """Another name for `invariant`."""
        return self.invariant

    @law.setter
    def law(self, name: str) -> None:
        self.invariant = name

    def __reduce__(self) -> tuple[type, tuple[str, str]]:
        return (type(self), (self.invariant, self.detail))


def demand(holds: bool, law: str, detail: str) -> None:
    """Raise Violation unless `holds`. Use this only for infrequent checks, since `detail` is always built."""
    if not holds:
        raise Violation(law, detail)
