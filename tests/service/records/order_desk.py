"""A FastAPI application with two versions of its models; `ORDER_DESK_VERSION` chooses one.

Version 2 adds a field, a nested record, and fields in nested records, and spells all names in camel case.
"""

import os

from fastapi import FastAPI
from fastapi.responses import JSONResponse
from pydantic import BaseModel, ConfigDict
from pydantic.alias_generators import to_camel

from pyraft.service import ContentionError, NotServedError, Service, Table, copy_of

VERSION = int(os.environ["ORDER_DESK_VERSION"])


class Model(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True) if VERSION == 2 else ConfigDict()


class Address(Model):
    street_name: str


class Buyer(Model):
    full_name: str
    if VERSION == 2:
        phone_number: str = ""


class Line(Model):
    product_name: str
    unit_count: int = 0
    if VERSION == 2:
        gift_note: str = ""


class Order(Model):
    buyer: Buyer
    order_lines: list[Line]
    update_count: int = 0
    if VERSION == 2:
        last_request: str = ""
        shipping_address: Address | None = None


class Totals(Model):
    update_count: int = 0
    if VERSION == 2:
        new_update_count: int = 0


SHELVES = {"open": Table("open/", Order), "done": Table("done/", Order)}
totals, requests = Table("totals/", Totals), Table("requests/", int)
app = Service()
api = FastAPI(lifespan=app.lifespan)


async def once(tx, request, change, *arguments):
    """Make a change unless the request is a repeat. Return the version that has made it."""
    if version := await tx.get(requests, request):
        return version
    await change(tx, request, *arguments)
    tx.set(requests, request, VERSION)
    return VERSION


def fill_new_fields(order, request):
    if VERSION == 2:
        order.last_request = order.buyer.phone_number = order.order_lines[0].gift_note = request
        order.shipping_address = Address(street_name=request)


async def create(tx, request, shelf, id):
    order = Order(buyer=Buyer(full_name=id), order_lines=[Line(product_name=name) for name in ("tea", "rice")])
    fill_new_fields(order, request)
    tx.set(SHELVES[shelf], id, order)


async def update(tx, request, shelf, id):
    order = await tx.get(SHELVES[shelf], id)
    order.update_count += 1
    order.order_lines.reverse()
    order.order_lines[0].unit_count += 1
    fill_new_fields(order, request)
    tx.set(SHELVES[shelf], id, order)
    before = await tx.get(totals, "all", Totals())
    counts = {name: getattr(before, name) + 1 for name in Totals.model_fields}
    tx.set(totals, "all", copy_of(before, Totals(**counts)))


async def move(tx, request, shelf, id):
    order = await tx.get(SHELVES[shelf], id)
    tx.delete(SHELVES[shelf], id)
    tx.set(SHELVES["done" if shelf == "open" else "open"], id, order)


@api.post("/{action}/{shelf}/{id}/{request}")
async def change_order(action: str, shelf: str, id: str, request: str) -> int:
    change = {"create": create, "update": update, "move": move}[action]
    return await app.transact(once, request, change, shelf, id)


@api.get("/report")
async def report():
    async def read(tx):
        found = {name: await tx.items(table) for name, table in SHELVES.items()}
        orders = {f"{shelf}/{id}": order.model_dump() for shelf in found for id, order in found[shelf].items()}
        return {"orders": orders, "totals": (await tx.get(totals, "all", Totals())).model_dump()}

    return await app.transact(read)


@api.exception_handler(NotServedError)
@api.exception_handler(ContentionError)
async def unavailable(request, error):
    return JSONResponse(type(error).__name__, 503)
