"""The standalone client of Valkey GLIDE, with default settings, works with any one address, and rejects several."""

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
    for node in NODES:
        await (await use([node])).close()
    try:
        await use(NODES)
    except glide.ClosingError as error:
        assert "Primary conflict" in str(error) or "PrimaryConflict" in str(error), error
    else:
        raise AssertionError("it has connected to several primaries")


asyncio.run(main())
