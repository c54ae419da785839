"""Celery, with a worker of two processes."""

from celery import Celery

from protocol import HAS_RECIPE, IS_WORKER, NODES, PROXY_URL, job, produce

app = Celery()
if HAS_RECIPE:
    app.config_from_object("recipes.celeryconfig")
elif PROXY_URL:
    app.conf.broker_url = PROXY_URL
else:
    app.conf.broker_url = ";".join(f"sentinel://{host}:{port}/1" for host, port in NODES)
    app.conf.broker_transport_options = {"master_name": "raftline"}
task = app.task(job)

if IS_WORKER:
    app.worker_main(["--quiet", "worker", "--concurrency=2"])
else:
    produce(task.delay)
