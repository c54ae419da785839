# celeryconfig.py
import os
import socket
import ssl

import redis
from kombu.transport import redis as transport
from redis.backoff import ConstantBackoff
from redis.retry import Retry


class QoS(transport.QoS):
    def append(self, message: object, delivery_tag: str) -> None:
        # A worker stores each job that it has popped in the hash `unacked`. By itself, it drops the job if that fails.
        store = super().append
        retry = Retry(ConstantBackoff(0.5), 60, (redis.RedisError,))
        retry.call_with_retry(lambda: store(message, delivery_tag), lambda _error: None)


transport.Channel.QoS = QoS

user, password, ca = (os.environ.get(f"RAFTLINE_{name}", "") for name in ("USER", "PASSWORD", "CA"))
tls = {"ssl_ca_certs": ca, "ssl_cert_reqs": ssl.CERT_REQUIRED} if ca else {}
security = {"username": user, "password": password, "ssl": bool(ca), **tls}
broker_url = ";".join(f"sentinel://{user}:{password}@{node}" for node in os.environ["RAFTLINE_ADDR"].split(","))
broker_use_ssl = tls
broker_transport_options = {
    "master_name": "raftline",
    # A worker that reconnects asks the first sentinel about twelve times, even if that is the failed node.
    "sentinel_kwargs": {**security, "socket_connect_timeout": 0.2, "socket_timeout": 0.5},
    "socket_connect_timeout": 1,
    "socket_timeout": 5,
    # The worker has several connections. These options let all of them notice a dead host at once.
    "socket_keepalive": True,
    "socket_keepalive_options": {socket.TCP_KEEPIDLE: 1, socket.TCP_KEEPINTVL: 1, socket.TCP_USER_TIMEOUT: 3000},
    "health_check_interval": 2,  # the socket timeout does not cover a waiting worker
    "visibility_timeout": 60,  # must exceed your longest job and your longest countdown
    "unacked_restore_throttle": 1,
}
broker_channel_error_retry = True  # otherwise an error reply ends the worker
task_acks_late = True
