"""Versions: compatible versions of the application. Their replies differ, and their states never do."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from pyraft.service import command
from rafttest.sim.deployment.workload import Numbers


@dataclass
class Receipt:
    """The result of an order."""

    number: int


@dataclass
class LongerReceipt(Receipt):
    """The same with a further field."""

    note: str = ""


class Orders(Numbers):
    """The first version."""

    orders: int = 0

    @command(raises=ValueError)
    def order(self, amount: int) -> Receipt:
        """Count an order, unless it is for nothing."""
        if not amount:
            raise ValueError(self._refusal())
        self.orders += 1
        return Receipt(self.orders)

    def _refusal(self) -> str:
        return "bad amount"


class WithFurtherField(Orders):
    """The result has a further field."""

    @command(raises=ValueError)
    def order(self, amount: int) -> LongerReceipt:
        """As Orders."""
        return LongerReceipt(super().order(amount).number, "thank you")


class WithOtherText(WithFurtherField):
    """The exception has another text as well."""

    def _refusal(self) -> str:
        return "the amount must not be zero"


VERSIONS: Final = (Orders, WithFurtherField, WithOtherText)
"""The oldest first."""
