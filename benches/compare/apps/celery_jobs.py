"""Celery: sends the tasks one at a time, then runs them on one worker with the solo pool."""

import json
import warnings
from time import perf_counter

import redis
from celery import Celery, signals
from celery.exceptions import SecurityWarning

from workload import PAYLOAD, backlog_ids, finish, serve, timed

warnings.simplefilter("ignore", SecurityWarning)  # Each worker would repeat that it runs as root.
app = Celery()


@app.task
def job(payload: str) -> None:
    assert payload == PAYLOAD


def run(url: str, count: int) -> None:
    app.conf.broker_url = url
    with app.producer_or_acquire() as producer:
        producer.connection.ensure_connection()
    latencies = [timed(lambda: job.delay(PAYLOAD)) for _ in range(count)]
    done: list[str] = []
    times: list[float] = []

    @signals.task_success.connect
    def record(**_: object) -> None:
        done.append(job.request.id)
        times.append(perf_counter())
        if len(done) == count:
            finish(seconds=sum(latencies) + times[-1] - times[0], latencies=latencies, done=done)

    # With mingle, a starting worker waits a second for other workers.
    app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "--loglevel=error"])


def fill(url: str, count: int) -> None:
    app.conf.broker_url = url
    client = redis.from_url(url, decode_responses=True)
    task_id = job.delay(PAYLOAD).id
    message = client.lpop("celery")
    tag = json.loads(message)["properties"]["delivery_tag"]
    for ids in backlog_ids(count):
        client.lpush("celery", *(message.replace(task_id, new).replace(tag, new) for new in ids))


serve(run=run, fill=fill)
