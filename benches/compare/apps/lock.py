"""python-redis-lock: 8 threads compete for 4 locks, and a job holds one once. The backlog is other held locks."""

from concurrent.futures import ThreadPoolExecutor
from time import perf_counter

import redis
from redis_lock import Lock

from workload import backlog_ids, finish, serve, timed


def run(url: str, count: int) -> None:
    client = redis.from_url(url)
    done: list[str] = []

    def hold(n: int) -> float:
        lock = Lock(client, f"resource-{n % 4}", expire=4)
        latency = timed(lock.acquire)
        lock.release()  # Raises an error unless this thread holds the lock.
        done.append(lock.id)
        return latency

    start = perf_counter()
    latencies = list(ThreadPoolExecutor(8).map(hold, range(count)))
    finish(seconds=perf_counter() - start, latencies=latencies, done=done)


def fill(url: str, count: int) -> None:
    pipeline = redis.from_url(url).pipeline(transaction=False)
    for ids in backlog_ids(count):
        for name in ids:
            pipeline.set(f"lock:{name}", name, ex=3600)
        pipeline.execute()


serve(run=run, fill=fill)
