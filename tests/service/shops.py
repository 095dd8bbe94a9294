"""Two versions of one program, for the tests of services and for the processes that they start."""

# ruff: noqa: RUF012
from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from pyraft.service import Service, State, command, migration, query


class SoldOutError(LookupError):
    def __init__(self, item: str, left: int) -> None:
        super().__init__(f"only {left} of {item}")
        self.left = left


@dataclass
class Order:
    item: str
    count: int


class Shop(State):
    stock: dict[str, int] = {}
    orders: list[Order] = []
    takings: float = 0

    @command
    def add(self, item: str, count: Annotated[int, Meta(gt=0)] = 1) -> int:
        self.stock[item] = self.stock.get(item, 0) + count
        return self.stock[item]

    @command(raises=LookupError)
    def take(self, order: Order, *, price: float = 0) -> list[Order]:
        if self.stock[order.item] < order.count:
            raise SoldOutError(order.item, self.stock[order.item])
        self.stock[order.item] -= order.count
        self.orders.append(order)
        self.takings += price
        return self.orders

    @command
    def divide(self, by: int) -> int:
        return 1 // by

    @command(internal=True)
    def audit(self) -> float:
        return self.takings

    @query
    def items(self) -> dict[str, int]:
        return self.stock

    @query
    def count(self, item: str) -> int:
        return self.stock[item]


class Shop2(Shop):
    prices: dict[str, int] = {}

    @migration(2)
    def set_prices(self) -> None:
        self.prices = dict.fromkeys(self.stock, 1)

    @command(since=2)
    def double(self, item: str) -> int:
        self.prices[item] = 2 * self.prices.get(item, 1)
        return self.prices[item]

    @query(since=2)
    def all_prices(self) -> dict[str, int]:
        return self.prices


app = Service(Shop)
app2 = Service(Shop2)
