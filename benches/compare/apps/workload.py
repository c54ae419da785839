"""The protocol between `compare apps` and a workload in Python. `mod.rs` describes it."""

import json
import os
import sys
from collections.abc import Callable, Iterator
from time import perf_counter
from typing import NoReturn

PAYLOAD = "x" * 200


def timed(call: Callable[[], object]) -> float:
    """Returns the seconds that the call takes."""
    start = perf_counter()
    call()
    return perf_counter() - start


def backlog_ids(count: int) -> Iterator[list[str]]:
    """Yields batches of distinct IDs that are as long as a UUID."""
    for first in range(0, count, 1000):
        yield [f"{n:036}" for n in range(first, min(count, first + 1000))]


def finish(**result: object) -> NoReturn:
    """Prints the result and ends the action's process, with any worker in it."""
    print(json.dumps(result), file=sys.__stdout__, flush=True)
    os._exit(0)


def serve(**actions: Callable[[str, int], None]) -> None:
    """Runs each action in a child process, because the libraries keep global state."""
    for line in sys.stdin:
        action, host, port, count = line.split()
        if os.fork() == 0:
            actions[action](f"redis://{host}:{port}", int(count))
            finish()
        if os.wait()[1] != 0:
            sys.exit(f"{action} failed")
