"""A group of virtual hosts with client ports, which node 1 leads."""

from random import Random

from virtual_hosts import client_address

from pyraft.host import Client
from rafttest.virtual.connection import OUTSIDE
from rafttest.virtual.network import directions_between


async def start_serving(hosts, options=None, advertised=client_address, **port):
    """Start the founders and their ports. `advertised` gives the client address that a node id announces."""
    for id in hosts.founders:
        await hosts.start(id, "main", options=options, client_address=advertised(id))
        await open_port(hosts, id, **port)
    await hosts.lead(min(hosts.founders))
    for id in hosts.founders:
        await hosts.read(id)


async def open_port(hosts, id, **port):
    """Serve the clients of one node. By default, a read is answered with the number of applied requests."""
    port.setdefault("query", lambda _: b"%d" % len(hosts.notebooks[id, "main"].lines))
    await hosts.serve_clients(id, **port)


def client_of(*ids, **options):
    return Client([client_address(id) for id in ids], random=Random(1).random, **options)


def hide_from_clients(hosts, *ids):
    hosts.network.cut |= directions_between([OUTSIDE], ids)
