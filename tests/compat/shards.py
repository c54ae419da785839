"""The clients of redis-py and GLIDE on three shards. shards/clients.rs describes a round."""

import asyncio
import itertools
import os
import sys
import threading
import time
import traceback
from pathlib import Path

import glide
import redis
from redis.cluster import ClusterNode, RedisCluster

from common import NODES

CA, PASSWORD = os.environ["CA"], os.environ["PASSWORD"]
TAGS = ["{a}", "{b}", "{c}"]
READ = "return redis.call('GET', KEYS[1])"
FEED = """
for _, queue in ipairs(KEYS) do redis.call('RPUSH', queue, 'job') end
redis.call('PUBLISH', 'news', ARGV[1])
"""
COUNTS = {}


def check_counters(key, one, other):
    assert one == other > COUNTS.get(key, 0), (key, one, other)
    COUNTS[key] = one


def connect():
    nodes = [ClusterNode(*node) for node in NODES]
    return RedisCluster(startup_nodes=nodes, password=PASSWORD, ssl=True, ssl_ca_certs=CA, decode_responses=True)


def repeat(name, one_round):
    client = connect()
    for number in itertools.count():
        try:
            one_round(client, str(number))
            os.write(1, f"{name}\n".encode())
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            calls = " > ".join(frame.name for frame in traceback.extract_tb(error.__traceback__))
            print(f"{name}: {error!r} in {calls}", file=sys.stderr)
        time.sleep(0.1)  # Sets the rate of jobs and messages, which the other clients wait for.


def feed(client, _):
    names = ["redis-py", "glide", "ioredis", "node-redis", "phpredis", "redis-rs"]
    for tag in TAGS:
        client.eval(FEED, len(names), *(f"{tag}{name}:queue" for name in names), tag)


def redis_py_round(client, number):
    for key in (f"{tag}redis-py" for tag in TAGS):
        client.set(key, number)
        assert client.get(key) == client.eval(READ, 1, key) == number
        check_counters(key, *client.pipeline(transaction=True).incr(f"{key}:1").incr(f"{key}:2").execute())
        once = ("ONCE", f"{key}{os.getpid()}-{number}", "INCR", f"{key}:once")
        assert client.execute_command(*once) == client.execute_command(*once)
        client.delete(f"{key}:queue")
        assert client.blpop(f"{key}:queue")[1] == "job"
    client.publish("news", "hello")
    awaited = set(TAGS)
    while awaited:
        try:
            with client.pubsub() as subscriber:
                subscriber.subscribe("news")
                messages = subscriber.listen()
                while awaited:
                    awaited.discard(next(messages)["data"])
        except redis.RedisError as error:
            print(f"redis-py subscription: {error!r}", file=sys.stderr)
            client.exists("news")  # A subscriber does not reload the slots, but a command on the channel's slot does.


async def glide_round(client, number):
    for key in (f"{tag}glide" for tag in TAGS):
        await client.set(key, number)
        assert await client.get(key) == await client.invoke_script(glide.Script(READ), [key]) == number
        one, other = await client.exec(glide.ClusterBatch(is_atomic=True).incr(f"{key}:1").incr(f"{key}:2"), True)
        check_counters(key, one, other)
        await client.delete([f"{key}:queue"])
        assert (await client.blpop([f"{key}:queue"], 0))[1] == b"job"
    await client.publish("hello", "news")
    while client.try_get_pubsub_message():
        pass
    awaited = set(TAGS)
    while awaited:
        awaited.discard((await client.get_pubsub_message()).message.decode())


async def repeat_glide():
    tls = glide.TlsAdvancedConfiguration(root_pem_cacerts=Path(CA).read_bytes())
    # The default timeouts are too short for a busy machine.
    configuration = glide.GlideClusterClientConfiguration(
        [glide.NodeAddress(*node) for node in NODES],
        use_tls=True,
        credentials=glide.ServerCredentials(PASSWORD),
        request_timeout=10_000,
        advanced_config=glide.AdvancedGlideClusterClientConfiguration(connection_timeout=10_000, tls_config=tls),
    )
    client = await glide.GlideClusterClient.create(configuration)
    await client.subscribe({"news"})
    for number in itertools.count():
        try:
            await glide_round(client, str(number).encode())
            os.write(1, b"glide\n")
        except glide.RequestError as error:
            print(f"glide: {error!r}", file=sys.stderr)
            await asyncio.sleep(0.1)  # An application's backoff.


threading.excepthook = lambda failure: (threading.__excepthook__(failure), os._exit(1))
for arguments in (("feeder", feed), ("redis-py", redis_py_round)):
    threading.Thread(target=repeat, args=arguments, daemon=True).start()
asyncio.run(repeat_glide())
