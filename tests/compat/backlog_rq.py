"""RQ works through a backlog. See `disk_pause.rs`."""

import os
import time

import redis
from rq import Queue, Worker

from common import URL


def job(number):
    time.sleep(0.02)
    with open(os.environ["DONE"], "a") as done:
        done.write(f"{number}\n")


queue = Queue(connection=redis.from_url(URL))
for number in range(int(os.environ["JOBS"])):
    queue.enqueue("__main__.job", number)
# A worker sets the socket timeout of its connections, so it must not inherit the producer's.
Worker([queue.name], connection=redis.from_url(URL)).work(logging_level="ERROR")
