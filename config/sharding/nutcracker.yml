# Spreads keys over two raftline clusters, which it reaches through haproxy.cfg. See README.md.
raftline:
  listen: 127.0.0.1:7300
  redis: true
  # These three settings and the shards' names and weights decide where a key lives. Never change them on live data.
  hash: murmur
  hash_tag: "{}"
  distribution: ketama
  # Ejecting a shard would send its keys to another one, which does not have them.
  auto_eject_hosts: false
  # A second connection could reorder a client's pipelined requests.
  server_connections: 1
  # In milliseconds; longer than limits.request_timeout.
  timeout: 6000
  servers:
    - 127.0.0.1:7301:1 shard-1
    - 127.0.0.1:7302:1 shard-2
