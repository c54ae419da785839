# rq_settings.py
import os
import socket
from typing import Any

import redis
import rq
from redis.backoff import ConstantBackoff
from redis.retry import Retry

user, password, ca = (os.environ.get(f"RAFTLINE_{name}") for name in ("USER", "PASSWORD", "CA"))
security: dict[str, Any] = {"username": user, "password": password, **({"ssl_ca_certs": ca} if ca else {})}
Base: Any = redis.SentinelManagedSSLConnection if ca else redis.SentinelManagedConnection


class Connection(Base):
    def send_packed_command(self, command: bytes, check_health: bool = True) -> None:
        self.connect()  # asks the sentinels; by itself, a retry returns to the failed node
        super().send_packed_command(command, check_health)

    def read_response(self, *args: object, **kwargs: object) -> object:
        try:
            return super().read_response(*args, **kwargs)
        except redis.ResponseError as error:
            if str(error).startswith("UNKNOWNRESULT"):  # by itself, a worker quits instead of retrying
                raise redis.ConnectionError(str(error)) from error
            raise


nodes = [address.rsplit(":", 1) for address in os.environ["RAFTLINE_ADDR"].split(",")]
sentinel_options = {**security, "ssl": bool(ca), "socket_connect_timeout": 1, "socket_timeout": 1}
connection = redis.Sentinel(nodes, sentinel_kwargs=sentinel_options).master_for(
    "raftline",
    **security,
    connection_class=Connection,
    retry=Retry(ConstantBackoff(0.5), 60),  # a worker quits after most errors
    socket_connect_timeout=1,
    socket_timeout=5,
    # A worker raises its socket timeout, so let the kernel notice a dead host.
    socket_keepalive_options={socket.TCP_KEEPIDLE: 1, socket.TCP_KEEPINTVL: 1, socket.TCP_USER_TIMEOUT: 3000},
)
worker_options = {"worker_ttl": 16, "maintenance_interval": 10}  # for Worker(...)
job_options = {"retry": rq.Retry(max=3)}  # for Queue.enqueue(...)
