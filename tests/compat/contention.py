"""Sixteen clients compete for one redis-py Lock until the input ends. Any error fails the test."""

import os
import threading
import traceback

import redis

from common import NODES, end_of_input

ended = end_of_input()
holder = threading.Lock()
completed = []


def compete(index):
    # from_url does not retry, so no error is hidden. Without a TTL, a lost release would block all clients.
    host, port = NODES[index % len(NODES)]
    client = redis.from_url(f"redis://{host}:{port}", socket_timeout=None)
    while not ended.is_set():
        with client.lock("lock", sleep=0.02):
            assert holder.acquire(blocking=False), "two holders"
            completed.append(index)
            assert client.incr("sections") == len(completed)
            holder.release()


def fail(error):
    traceback.print_exception(error.exc_value)
    os._exit(1)


threading.excepthook = fail
for index in range(16):
    threading.Thread(target=compete, args=(index,)).start()
