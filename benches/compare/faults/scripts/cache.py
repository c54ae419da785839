"""A counter whose pipelines also read large values from a full cache, and write to it. There is no worker."""

import os

from redis import Redis

from protocol import PROXY_URL, produce

PAGE = os.urandom(100_000)
LARGE = os.urandom(2_000_000)

assert PROXY_URL
client = Redis.from_url(PROXY_URL, retry=Redis().get_retry())
client.config_set("cache-databases", "2", "maxmemory", "32mb")
client.set("large", LARGE)
client.hset("wide", mapping={str(field): "x" for field in range(10_000)})


def count(number: int, pages: range) -> None:
    pipeline = client.pipeline(transaction=False)
    pipeline.get("large").hgetall("wide").execute_command("SELECT", 2)
    for page in range(number - 4, number):
        pipeline.get(f"page:{page}")
    for page in pages:
        pipeline.set(f"page:{page}", PAGE)
    pipeline.execute_command("SELECT", 1).hincrby("cache-counts", str(number))
    large, wide, _, *cached = pipeline.getex("large", persist=True).execute()
    assert large == LARGE == cached[-1] and len(wide) == 10_000 and set(cached[:4]) <= {PAGE, None}


produce(lambda number: count(number, range(-400 if number == 1 else number, number + 1)))
