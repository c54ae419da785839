"""redis-py in Sentinel mode, as the application that the argument names. `apps.rs` describes the protocol."""

import json
import os
import random
import re
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Callable
from time import monotonic, sleep

import redis

LOCK_SECONDS = 10
RECORDS = int(os.environ["RECORDS"])
RECORD_BYTES = int(os.environ["RECORD_BYTES"])

mutex = threading.Lock()
report = {"accepted": 0, "errors": Counter()}
# The time until which each holder may rely on the lock.
holders: dict[int, float] = {}


def hold_lock(client: redis.Redis) -> int:
    """Holds the lock long enough that a failover usually finds it taken."""
    lock = client.lock("lock", timeout=LOCK_SECONDS)
    # A TTL can end slightly early after a failover.
    valid_until = monotonic() + LOCK_SECONDS - 1
    if not lock.acquire(blocking=False):
        return 0
    with mutex:
        holders[threading.get_ident()] = valid_until
        assert sum(until > monotonic() for until in holders.values()) <= 1, "the lock is held twice"
    sleep(2)
    with mutex:
        del holders[threading.get_ident()]
    lock.release()
    return 1


def use_cache(client: redis.Redis) -> int:
    """Reads pages and stores the missing ones. All of them would take 2 GB."""
    keys = [b"page:%06d" % random.randrange(1_000_000) for _ in range(25)]
    pipeline = client.pipeline(transaction=False)
    for key, page in zip(keys, client.mget(keys), strict=True):
        if page is None:
            pipeline.set(key, key + random.randbytes(random.randrange(4000)), ex=random.choice([None, 3600]))
        else:
            assert page.startswith(key), "the cache returned another page"
    return len(pipeline.execute())


def update_records(client: redis.Redis) -> int:
    """Overwrites permanent data, which a node has to copy during a snapshot."""
    records = {f"key:{random.randrange(RECORDS):012}": random.randbytes(RECORD_BYTES) for _ in range(20)}
    client.mset(records)
    return len(records)


def repeat(step: Callable[[redis.Redis], int], database: int) -> None:
    nodes = [(host, int(port)) for host, port in (node.split(":") for node in os.environ["NODES"].split(","))]
    sentinel = redis.Sentinel(nodes, sentinel_kwargs={"socket_timeout": 10, "retry": None}, socket_timeout=60)
    client = sentinel.master_for(os.environ["SERVICE"], db=database)
    while True:
        try:
            accepted = step(client)
            with mutex:
                report["accepted"] += accepted
        except redis.RedisError as error:
            # The error of a pipeline starts with the command.
            message = str(error).split("caused error: ")[-1]
            with mutex:
                report["errors"][re.sub(r"\d+", "N", message)[:80]] += 1
        except Exception:
            traceback.print_exc()
            os._exit(1)
        sleep(0.1)


THREADS = {"lock": [(hold_lock, 0)] * 3, "cache": [(use_cache, 1)], "records": [(update_records, 2)]}
for arguments in THREADS[sys.argv[1]]:
    threading.Thread(target=repeat, args=arguments, daemon=True).start()
for _ in sys.stdin:
    with mutex:
        print(json.dumps(report), flush=True)
