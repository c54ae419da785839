"""Celery works through a backlog. See `disk_pause.rs`."""

import os
import time
import warnings

from celery import Celery
from celery.exceptions import SecurityWarning

from common import URL

warnings.simplefilter("ignore", SecurityWarning)  # Each worker would repeat that it runs as root.
app = Celery(broker=URL)


@app.task
def job(number):
    time.sleep(0.1)
    with open(os.environ["DONE"], "a") as done:
        done.write(f"{number}\n")


for number in range(int(os.environ["JOBS"])):
    job.delay(number)
# The default is the number of cores, and many processes would prefetch the whole backlog.
app.worker_main(["--quiet", "worker", "--concurrency=2", "--loglevel=error"])
