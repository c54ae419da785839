"""An RQ application that its input controls. See `undo.rs`."""

import os
import sys
import threading

import redis
from rq import Queue, SimpleWorker

from common import URL


def log(line):
    with open(os.environ["LOG"], "a") as file:
        file.write(line)


def produce():
    for line in iter(sys.stdin.readline, ""):
        if line == "work\n":
            return
        queue.enqueue("__main__.log", f"ran {line}")
        log(f"added {line}")


queue = Queue(connection=redis.from_url(URL))
produce()
threading.Thread(target=produce, daemon=True).start()
SimpleWorker([queue.name], connection=redis.from_url(URL)).work(logging_level="ERROR")
