"""RQ: enqueues the jobs one at a time, then runs them on one worker that does not fork."""

import redis
from rq import Queue, SimpleWorker, get_current_job

from workload import PAYLOAD, backlog_ids, finish, serve, timed

done: list[str] = []


def job(payload: str) -> None:
    assert payload == PAYLOAD
    done.append(get_current_job().id)


def run(url: str, count: int) -> None:
    queue = Queue(connection=redis.from_url(url))
    latencies = [timed(lambda: queue.enqueue("__main__.job", PAYLOAD)) for _ in range(count)]
    worker = SimpleWorker([queue], connection=queue.connection)
    seconds = timed(lambda: worker.work(burst=True, max_jobs=count, logging_level="ERROR"))
    finish(seconds=sum(latencies) + seconds, latencies=latencies, done=done)


def fill(url: str, count: int) -> None:
    queue = Queue(connection=redis.from_url(url))
    first = queue.enqueue("__main__.job", PAYLOAD)
    value = queue.connection.dump(first.key)
    for ids in backlog_ids(count - 1):
        pipeline = queue.connection.pipeline(transaction=False)
        for new in ids:
            pipeline.restore(first.key_for(new), 0, value)
        pipeline.rpush(queue.key, *ids).execute()


serve(run=run, fill=fill)
