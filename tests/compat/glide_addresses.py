"""The standalone client of Valkey GLIDE, with default settings, works with all addresses and with any one of them."""

import asyncio

import glide

from common import NODES


async def use(nodes):
    addresses = [glide.NodeAddress(*node) for node in nodes]
    # The request timeout does not apply to the handshake. Its default is too short for a write on a busy machine.
    client = await glide.GlideClient.create(glide.GlideClientConfiguration(addresses, request_timeout=30_000))
    await client.mset({"a": "1", "b": "2"})
    assert await client.mget(["a", "b"]) == [b"1", b"2"]
    return client


async def main():
    # Earlier clients stay connected, and must not be taken for a part of the next one.
    clients = [await use(nodes) for nodes in (NODES, *([node] for node in NODES), NODES)]
    clients += await asyncio.gather(*(use(NODES) for _ in range(4)))
    for client in clients:
        await client.close()


asyncio.run(main())
