"""An application on an unsharded cluster keeps working: the split waits until it has moved to a Cluster client."""

import subprocess
import sys

import redis

from common import HOST, PORT


def split(flag):
    return subprocess.Popen([*sys.argv[1:], flag], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)


cluster = redis.RedisCluster(HOST, PORT)
master = redis.Redis(HOST, PORT, lib_name="plain")
master.mset({"a": 1, "b": 2})
tool = split("--check")
output = tool.communicate()[0]
assert tool.returncode == 1 and "plain on" in output and "WILL STOP WORKING" in output, output
assert master.mget("a", "b") == [b"1", b"2"]
master.connection_pool.disconnect()

# Leaves only a connection that has never sent CLUSTER.
cluster.disconnect_connection_pools()
acknowledged = cluster.incr("a")
assert split("--check").wait() == 0
tool = split("--yes")
while tool.poll() is None:
    try:
        acknowledged = cluster.incr("a")
    except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
        print(repr(error), file=sys.stderr)
assert tool.returncode == 0, tool.communicate()
assert cluster.incr("a") == acknowledged + 1
assert cluster.get("b") == b"2"
