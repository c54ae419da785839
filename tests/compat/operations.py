"""An application on redis-py's defaults, for tests/extended/init/proxied.rs.

It counts, queues jobs and publishes without a pause, and checks that each happens exactly once. Each line of its input
is the URL to use from then on. Once it has completed some more rounds with that, it prints the errors since the last.
"""

import functools
import queue
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis

ROUNDS = 10
PATIENCE = 30

url = sys.stdin.readline().strip()
rounds, errors = queue.Queue(), queue.Queue()
client_for = functools.cache(redis.Redis.from_url)


def one_round(client, subscriber, workers, name, count):
    job = workers.submit(client.blpop, name, 0)
    with client.pipeline() as transaction:
        assert transaction.incr("count").rpush(name, count).publish(name, count).execute()[0] == count
    assert int(job.result(PATIENCE)[1]) == count
    assert int(subscriber.get_message(timeout=PATIENCE)["data"]) == count


def work(own_url):
    client, name, workers = client_for(own_url), uuid.uuid4().hex, ThreadPoolExecutor(1)
    count = int(client.get("count") or 0)
    with client.pubsub() as subscriber:
        subscriber.subscribe(name)
        assert subscriber.get_message(timeout=PATIENCE)["type"] == "subscribe"
        while url == own_url:
            count += 1
            one_round(client, subscriber, workers, name, count)
            # As an application does that connects for each request.
            with redis.Redis.from_url(own_url) as fresh:
                assert int(fresh.get("count")) == count
            rounds.put(own_url)
            time.sleep(0.03)
    client.close()


def keep_working():
    while True:
        try:
            work(url)
        except Exception as error:
            errors.put(repr(error))
            time.sleep(0.1)


def drain(items):
    return [items.get() for _ in range(items.qsize())]


threading.Thread(target=keep_working, daemon=True).start()
while url:
    drain(rounds)
    try:
        for _ in range(ROUNDS):
            while rounds.get(timeout=PATIENCE) != url:
                pass
    except queue.Empty:
        errors.put("no progress")
    print(drain(errors), flush=True)
    url = sys.stdin.readline().strip()
