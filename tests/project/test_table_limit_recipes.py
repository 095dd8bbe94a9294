"""Runs the remedies of "Limits of tables" against records that another version of the class has written.

A wrong variant beside each right one shows that the fault bites.
"""

from typing import NamedTuple

import pytest
from msgspec import defstruct

from pyraft.service import Service, StoredValueError, Table
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


def stored_after(transaction, stored):
    """Return what the key `shop/tea` has after `transaction`, if it had `stored` before."""

    async def main():
        node = (await start_cluster(Service(), size=1, replay=False))[1]
        await node.kv.set("shop/tea", stored)
        await node.transact(transaction)
        return await node.kv.get("shop/tea")

    return run(main())


def array_like(name, fields):
    return defstruct(name, fields, array_like=True)


@pytest.mark.parametrize("kind", [NamedTuple, array_like])
def test_record_without_names_keeps_its_price_only_if_its_class_keeps_an_unused_field(kind):
    def rewritten(*names):
        table = Table("shop/", kind("Price", [(name, int) for name in names]), strict=True)

        async def rewrite(tx):
            price = await tx.get(table, "tea")
            tx.delete(table, "tea")
            tx.set(table, "tea", price)

        return dict(zip(names, stored_after(rewrite, [99, 250]), strict=True))

    assert rewritten("unused", "cents")["cents"] == 250
    if kind is NamedTuple:
        with pytest.raises(StoredValueError):
            rewritten("cents")
    else:
        assert rewritten("cents")["cents"] == 99
