"""The servers under test, which NODES lists as comma-separated addresses, and helpers."""

import contextlib
import os
import subprocess
import sys
import threading
import time

NODES = [(host, int(port)) for host, port in (node.rsplit(":", 1) for node in os.environ["NODES"].split(","))]
HOST, PORT = NODES[0]
URL, URL_1 = (f"redis://{HOST}:{PORT}/{database}" for database in (0, 1))
DEADLINE = 60


def wait_until(condition):
    end = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.02)


def end_of_input():
    """Returns an event that is set when the test closes standard input."""
    ended = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
    return ended


@contextlib.contextmanager
def running(*command, **options):
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()
