"""A client that is given the wrong port of a node, or a URL, explains the mistake."""

import asyncio

import pytest

from pyraft.processes import free_ports
from pyraft.service import AsyncClient, NotServedError, Service, Settings


@pytest.mark.slow
@pytest.mark.parametrize(("port", "text"), [("listen", "port is for nodes"), ("admin_listen", "answers in HTTP")])
def test_a_client_given_the_node_or_admin_port_explains_the_mistake(tmp_path, port, text):
    peers, admin = (f"127.0.0.1:{number}" for number in free_ports(2))
    settings = Settings(data_dir=tmp_path, listen=peers, admin_listen=admin)

    async def main():
        async with Service(settings=settings), asyncio.timeout(60):
            while True:  # on a busy machine, the time may be over before the port has answered
                async with AsyncClient(None, getattr(settings, port), seconds=0.3) as client:
                    with pytest.raises(NotServedError) as caught:
                        await client.kv.get("a")
                if text in str(caught.value):
                    return

    asyncio.run(main())


def test_a_client_refuses_a_url_as_an_address():
    with pytest.raises(ValueError, match="expected an address host:port, got 'http:"):
        AsyncClient(None, "http://127.0.0.1:1")
