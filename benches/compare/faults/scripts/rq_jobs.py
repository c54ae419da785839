"""RQ, with its forking worker."""

from redis import Sentinel
from rq import Queue, Worker

from protocol import HAS_RECIPE, IS_WORKER, NODES, job, produce

if HAS_RECIPE:
    from recipes.rq_settings import connection, job_options, worker_options
else:
    connection, job_options, worker_options = Sentinel(NODES).master_for("raftline", db=1), {}, {}

if IS_WORKER:
    Worker(["default"], connection=connection, **worker_options).work(logging_level="WARNING")
else:
    queue = Queue(connection=connection)
    produce(lambda number: queue.enqueue(job, number, **job_options))
