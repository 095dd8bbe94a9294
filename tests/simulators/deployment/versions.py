"""Compatible versions of the test application. Their replies differ, but their states never do."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import Final

from pyraft.service import Service, command
from tests.simulators.deployment.workload import Numbers


@dataclass
class Receipt:
    """The result of an order."""

    number: int


@dataclass
class LongerReceipt(Receipt):
    """A Receipt with an additional field."""

    note: str = ""


class Orders(Numbers):
    """The first version of the application."""

    orders: int = 0

    @command(raises=ValueError)
    def order(self, amount: int) -> Receipt:
        """Count an order. Raise ValueError if `amount` is zero."""
        if not amount:
            raise ValueError(self._refusal())
        self.orders += 1
        return Receipt(self.orders)

    def _refusal(self) -> str:
        return "bad amount"


class WithFurtherField(Orders):
    """The second version, whose `order` result has an additional field."""

    @command(raises=ValueError)
    def order(self, amount: int) -> LongerReceipt:
        """Count an order like the first version, but return a LongerReceipt."""
        return LongerReceipt(super().order(amount).number, "thank you")


class WithOtherText(WithFurtherField):
    """The third version, which also changes the text of the exception."""

    def _refusal(self) -> str:
        return "the amount must not be zero"


VERSIONS: Final = (Orders, WithFurtherField, WithOtherText)
"""The application's versions, oldest first."""


def service_of(version: type[Orders]) -> Service:
    """Return a service that runs `version`, and states that its edits keep the effect of every call."""
    return Service(version, same_effect_as=_code_ids())


@cache
def _code_ids() -> list[str]:
    return [Service(one).code_id for one in VERSIONS]
