"""RQ, with its forking worker."""

from redis import Redis, Sentinel
from rq import Queue, Worker

from protocol import HAS_RECIPE, IS_WORKER, NODES, PROXY_URL, job, produce

if HAS_RECIPE:
    from recipes.rq_settings import connection, job_options, worker_options
elif PROXY_URL:
    connection, job_options, worker_options = Redis.from_url(PROXY_URL), {}, {}
else:
    connection, job_options, worker_options = Sentinel(NODES).master_for("raftline", db=1), {}, {}

if IS_WORKER:
    Worker(["default"], connection=connection, **worker_options).work(logging_level="WARNING")
else:
    queue = Queue(connection=connection)
    produce(lambda number: queue.enqueue(job, number, **job_options))
