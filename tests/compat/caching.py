"""redis-py's client-side cache serves repeated reads itself, and follows the writes through every node."""

import redis
from redis.cache import CacheConfig

from common import HOST, NODES, PORT, wait_until

cached = redis.Redis(HOST, PORT, protocol=3, cache_config=CacheConfig())
plain = redis.Redis(HOST, PORT)


def hits():
    return plain.info("stats")["keyspace_hits"]


for number, node in enumerate(NODES):
    value = str(number).encode()
    redis.Redis(*node).set("py", value)
    wait_until(lambda value=value: cached.get("py") == value)
    before = hits()
    assert [cached.get("py") for _ in range(10)] == [value] * 10
    assert hits() == before, "a read reached the server"

for number in range(50):
    cached.set("py", number)
    assert int(cached.get("py")) == number, "a stale read after the client's own write"

cached.hset("py-hash", "f", "1")
assert cached.hgetall("py-hash") == {b"f": b"1"}
plain.pexpire("py", 50)
wait_until(lambda: cached.get("py") is None)
plain.flushall()
wait_until(lambda: cached.hgetall("py-hash") == {})
