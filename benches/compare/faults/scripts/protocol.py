"""The protocol between `compare faults` and a script in Python. `application.rs` describes it."""

import os
import sys
from collections.abc import Callable

IS_WORKER = sys.argv[1] == "worker"
HAS_RECIPE = sys.argv[2] == "recipe"
NODES = [address.rsplit(":", 1) for address in os.environ["RAFTLINE_ADDR"].split(",")]
PROXY_URL = os.environ.get("PROXY_URL")


def report(line: str) -> None:
    """Bypasses `sys.stdout`, which Celery redirects to its log."""
    os.write(1, f"{line}\n".encode())


def job(number: int) -> None:
    report(f"ran {number}")


def produce(add: Callable[[int], object]) -> None:
    for number in map(int, sys.stdin):
        try:
            add(number)
        except Exception as error:
            print(repr(error), file=sys.stderr)
            report(f"failed {number}")
        else:
            report(f"added {number}")
