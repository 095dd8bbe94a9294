"""Updates a key that expires, on any release: `node DIRECTORY PEER_ADDRESS ADDRESS`, or `client ADDRESS`."""

import sys

import pyraft.service
from pyraft.service import BlockingNode, Service, Settings, Table, VersionError, connect

logins = Table("logins/", int)


def visit(tx, **keywords):
    tx.set(logins, "ada", tx.get(logins, "ada") + 1, **keywords)


def outcome(client, **keywords):
    client.table(logins).set("ada", 0, ttl=1000)
    try:
        client.transact(visit, **keywords)
    except (VersionError, ValueError) as error:
        return type(error).__name__
    return client.table(logins).get("ada")


if sys.argv[1] == "node":
    with BlockingNode(
        Service(settings=Settings(data_dir=sys.argv[2], listen=sys.argv[3], client_listen=sys.argv[4]))
    ) as node:
        node.table(logins).get("ada")
        print("ready", flush=True)
        for _ in sys.stdin:
            node.run(lambda one: one.upgrade())
            print("upgraded", flush=True)
else:
    with connect(addresses=[sys.argv[2]]) as client:
        print(outcome(client), outcome(client, ttl=5), outcome(client, ttl=getattr(pyraft.service, "KEEP", 5)))
