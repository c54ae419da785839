"""redis-py increments one field of a hash for each job. There is no worker."""

from redis import Redis, Sentinel

from protocol import HAS_RECIPE, NODES, PROXY_URL, produce

if HAS_RECIPE:
    sentinel = Sentinel(NODES, sentinel_kwargs={"socket_connect_timeout": 1, "socket_timeout": 1})
    client = sentinel.master_for("raftline", socket_connect_timeout=1, socket_timeout=5)
elif PROXY_URL:
    client = Redis.from_url(PROXY_URL, retry=Redis().get_retry())
else:
    # By itself, only a client with one address resends.
    client = Sentinel(NODES).master_for("raftline", db=1, retry=Redis().get_retry())

produce(lambda number: client.hincrby("counts", str(number)))
