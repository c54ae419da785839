"""Only one of the Sentinel and Cluster clients connects. It increments and reads a counter, until the input ends."""

import contextlib
import os
import sys

import redis
from redis.cluster import ClusterNode, RedisCluster

from common import NODES, end_of_input

KEY = "redis-py"
sentinel = redis.Sentinel(NODES).master_for(os.environ["SERVICE"])
try:
    client = RedisCluster(startup_nodes=[ClusterNode(*node) for node in NODES])
except redis.exceptions.RedisClusterException:
    client = sentinel
else:
    with contextlib.suppress(redis.sentinel.MasterNotFoundError):
        sentinel.incr(KEY)
        raise AssertionError("both kinds of client are served")
with client.lock(f"{KEY}-lock"):
    client.zadd("{z}a", {"m": 1})
    assert client.zunion(["{z}a", "{z}b"]) == [b"m"]

ended = end_of_input()
while not ended.wait(0.02):
    try:
        written = client.incr(KEY)
        assert int(client.get(KEY)) >= written, "stale read"
    except (redis.ConnectionError, redis.TimeoutError, redis.exceptions.ClusterError) as error:
        print(f"{KEY}: {error!r}", file=sys.stderr)
