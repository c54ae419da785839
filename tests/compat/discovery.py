"""Sentinel and Cluster clients with default settings increment and read a counter each, until the input ends."""

import os
import sys

import redis
from redis.cluster import ClusterNode, RedisCluster

from common import NODES, end_of_input

clients = {
    "redis-py-sentinel": redis.Sentinel(NODES).master_for(os.environ["SERVICE"]),
    "redis-py-cluster": RedisCluster(startup_nodes=[ClusterNode(*node) for node in NODES]),
}
for key, client in clients.items():
    with client.lock(f"{key}-lock"):
        client.zadd("{z}a", {"m": 1})
        assert client.zunion(["{z}a", "{z}b"]) == [b"m"]

ended = end_of_input()
while not ended.wait(0.02):
    for key, client in clients.items():
        try:
            written = client.incr(key)
            assert int(client.get(key)) >= written, f"{key}: stale read"
        except (redis.ConnectionError, redis.TimeoutError, redis.exceptions.ClusterError) as error:
            print(f"{key}: {error!r}", file=sys.stderr)
