# docs/operations/kubernetes.md explains how to install the chart and how to change a release.

# The objects have the release's name, or RELEASE-nameOverride, or fullnameOverride. Fixed at installation.
# A dependency whose parent sets `enabled` is named RELEASE-raftline, or RELEASE-ALIAS, so `enabled` has no default.
nameOverride: ""
fullnameOverride: ""

# The image's name in your registry. The default is raftline:VERSION in a released chart, and otherwise raftline:local.
# It must be of release 0.1.7 or later.
# image: registry.example.com/raftline:VERSION
# For images that name no registry. The default is global.imageRegistry.
imageRegistry: ""
imagePullPolicy: ""
# Names, or objects with a `name`. The pods also get global.imagePullSecrets.
imagePullSecrets: []

# The Secret with the keys `join` and `password`.
secret: raftline

# With more than 1, each shard is a StatefulSet, and clients must speak Redis Cluster. Fixed at installation.
shards: 1
# The nodes of each shard.
replicas: 3

# The seconds for which a pod keeps serving after SIGTERM, while Kubernetes and the clients move away from it.
stopDelaySeconds: 10

# Empty means `standalone`: each node is the same plain Redis, so clients use the Service's address. Sentinel clients need
# `sentinel`, and Cluster clients `cluster`, which shards imply. See docs/guides/connect.md.
redisMode: ""
# With `at-most-once`, a failure loses a popped job instead of repeating it. See docs/guides/queues.md. Empty leaves the
# cluster's setting as it is, which is `at-least-once` at first.
delivery: ""
# The databases whose keys may be evicted when memory is full, as in [1]. See docs/guides/caches.md. Empty leaves the
# cluster's setting as it is.
cacheDatabases: []
# With `lease`, a node serves most reads without a round trip, but relies on its clock. See docs/guides/local-reads.md.
# Empty means `quorum`.
readMode: ""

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
  # A container that runs after each successful backup, with the files in /backups and the shard's name in $SHARD.
  after: {}
  # More volumes for that container.
  volumes: []
  # For restore=fetch: any image with sh, sleep, ls, tail and cat.
  fetchImage: busybox:1.37

# For all pods. A spread constraint or anti-affinity term without a labelSelector applies to the pods of one shard.
nodeSelector: {}
tolerations: []
# Without a podAntiAffinity here, the pods of a shard prefer different machines.
affinity: {}
topologySpreadConstraints:
  # DoNotSchedule would exclude every machine that has no zone.
  - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}
priorityClassName: ""
podLabels: {}
podAnnotations: {}

# For all objects and pods, except the claims that a StatefulSet creates.
commonLabels: {}
commonAnnotations: {}

# The Service for clients.
service:
  annotations: {}
  # `PreferSameZone` leads clients to the ready nodes in their own zone, if there are any. It needs Kubernetes 1.34.
  # Its earlier name, `PreferClose`, works from 1.31.
  trafficDistribution: ""

# raftline does not use the Kubernetes API, so the pods get no token for it.
serviceAccount:
  create: false
  name: ""
  annotations: {}

# More variables for the nodes, such as {RAFTLINE_LOG__FORMAT: json}.
env: {}

# For `helm template`: `true` renders only new volumes, and pods that restore a backup into them.
# `fetch` renders only pods from which `kubectl exec` can read the scheduled backups.
restore: false
