"""The `lease` command."""

from __future__ import annotations

from argparse import Namespace
from functools import partial

from ..cluster import Cluster
from ..json_bytes import to_bytes
from .output import Output


async def lease(cluster: Cluster, options: Namespace, output: Output) -> bool:
    """Grant a lease and print its id alone, for a script; renew, show or revoke one; or list them all."""
    number = options.number
    match options.action:
        case "grant":
            id = await cluster.grant(number)
            output.show({"lease": id, "ttl": number}, str(id))
        case "renew":
            ttl = await cluster.renew(number)
            output.show({"lease": number, "ttl": ttl}, f"renewed for {ttl} s")
        case "revoke":
            revision = await cluster.revoke(number)
            output.show({"revision": revision}, f"revision {revision}")
        case "list":
            after, names = 0, ("lease", "ttl", "left")
            while after is not None:
                page = await cluster.ask(partial(cluster.client.leases, after=after))
                rows = [[one[name] for name in names] for one in page["leases"]]
                output.rows([name.upper() for name in names], rows, page["leases"], is_first=not after)
                after = page["after"]
        case _:
            found = await cluster.ask(partial(cluster.client.lease, lease=number))
            keys = [output.shortened(to_bytes(key)) for key in found["keys"]]
            output.show(found, "\n".join([f"{found['left']} of {found['ttl']} s left", *keys]))
    return True
