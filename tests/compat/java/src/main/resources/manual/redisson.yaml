# redisson.yaml
sentinelServersConfig:
  masterName: raftline
  sentinelAddresses: ["rediss://10.0.0.1:7238", "rediss://10.0.0.2:7238", "rediss://10.0.0.3:7238"]
  timeout: 10000
  sentinelUsername: "${RAFTLINE_USER}"
  sentinelPassword: "${RAFTLINE_PASSWORD}"
username: "${RAFTLINE_USER}"
password: "${RAFTLINE_PASSWORD}"
sslTruststore: "file:ca.p12"
sslTruststorePassword: changeit
