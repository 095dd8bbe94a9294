"""A port for clients answers without a group: about its own node, or with the address of another one."""

import pytest
from real_hosts import run

from pyraft.host import Client, ClientLimits, ClientServer, Host, HostOptions, NotServedError, serve_clients


class Echo:
    def apply(self, requests):
        return [request.data for request in requests]

    def capture(self):
        return bytes

    def install(self, data):
        pass


def test_a_node_answers_about_itself():
    def query(data):
        if data == b"bad":
            raise ValueError("no such question")
        return b"%d" % (10 // len(data))

    async def scenario():
        async with ClientServer(ClientLimits()) as server:
            server.add_local("node", query)
            await server.start("127.0.0.1:0")
            async with Client([server.address], group="node") as client:
                assert [await one for one in [client.read(b"xx") for _ in range(100)]] == [b"5"] * 100
                with pytest.raises(ValueError, match="no such question"):
                    await client.read(b"bad")
                with pytest.raises(ValueError, match="the query has failed"):
                    await client.read(b"")
                with pytest.raises(ValueError, match="takes no proposals"):
                    await client.propose(b"x")

    run(scenario())


@pytest.mark.slow
def test_clients_are_redirected_to_a_node_that_has_their_group():
    async def scenario():
        options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"})
        async with await Host.open(options) as host, ClientServer(ClientLimits()) as empty:
            group = await host.open_group("echo", Echo())
            async with await serve_clients(group, "127.0.0.1:0", query=bytes.upper) as server:
                empty.redirect({"echo": server.address}.get)
                await empty.start("127.0.0.1:0")
                async with Client([empty.address], group="echo") as client:
                    assert await client.propose(bytes(1 << 20)) == bytes(1 << 20)
                async with Client([empty.address], group="echo") as client:
                    assert await client.read(b"a") == b"A"
                async with Client([empty.address], group="other", seconds=0.3) as client:
                    with pytest.raises(NotServedError):
                        await client.read(b"a")

    run(scenario())
