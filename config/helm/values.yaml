# docs/operations/kubernetes.md explains how to install the chart and how to change a release.

# The image's name in your registry.
image: raftline:local
# The Secret with the keys `join` and `password`.
secret: raftline

# With more than 1, each shard is a StatefulSet, and clients must speak Redis Cluster. Fixed at installation.
shards: 1
# The nodes of each shard.
replicas: 3

# For each node. `storage` and `storageClass` are fixed at installation.
memory: 1Gi
cpu: 500m
storage: 10Gi
storageClass: ""

# Secrets with the keys tls.crt, tls.key and ca.crt. A port without one has no TLS.
tls:
  clientSecret: ""
  peerSecret: ""

backup:
  # A cron schedule such as "0 3 * * *". Each shard then gets a CronJob and a volume.
  schedule: ""
  keep: 7
  storage: 10Gi

# More variables for the nodes, such as {RAFTLINE_LOG__FORMAT: json}.
env: {}

# For `helm template`: renders only new volumes, and pods that restore a backup into them.
restore: false
