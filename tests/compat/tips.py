"""Compares the routing tips in COMMAND of Redis, a shard and an unsharded cluster, in that order."""

import redis

from common import NODES


def policies(host, port, *request):
    connection = redis.Connection(host=host, port=port, protocol=2, decode_responses=True)
    connection.send_command(*request)
    entries = [entry for command in connection.read_response() for entry in (command, *command[9])]
    return {entry[0]: sorted(tip for tip in entry[7] if "_policy:" in tip) for entry in entries}


for request in ["COMMAND"], ["COMMAND", "INFO", "mget", "function", "script|load"]:
    theirs, shard, unsharded = (policies(*node, *request) for node in NODES)
    different = {name: tips for name, tips in shard.items() if tips != theirs.get(name, [])}
    assert not different, different
    assert shard["function|load"] == ["request_policy:all_shards", "response_policy:all_succeeded"]
    assert not any(unsharded.values())
