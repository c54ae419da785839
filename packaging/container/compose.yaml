# Three nodes on one machine. docs/operations/docker.md explains how to build the image and create the secrets.
name: raftline

x-node: &node
  image: raftline:local
  pull_policy: never
  environment:
    # The initial members. Leave the list as it is when you add or remove nodes.
    RAFTLINE_CLUSTER__MEMBERS: raftline-0,raftline-1,raftline-2
    RAFTLINE_CLUSTER__AUTO_JOIN: "true"
    RAFTLINE_CLUSTER__SECRET_FILE: /run/secrets/join
    RAFTLINE_AUTH__PASSWORD_FILE: /run/secrets/password
    # For the tools that `docker compose exec` runs.
    RAFTLINE_PASSWORD_FILE: /run/secrets/password
  secrets: [join, password]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 1g
  restart: unless-stopped
  stop_grace_period: 30s

services:
  raftline-0:
    <<: *node
    hostname: raftline-0
    volumes: ["data-0:/var/lib/raftline"]
    ports: ["127.0.0.1:7238:7238", "127.0.0.1:7240:7240"]
  raftline-1:
    <<: *node
    hostname: raftline-1
    volumes: ["data-1:/var/lib/raftline"]
    ports: ["127.0.0.1:7248:7238", "127.0.0.1:7250:7240"]
  raftline-2:
    <<: *node
    hostname: raftline-2
    volumes: ["data-2:/var/lib/raftline"]
    ports: ["127.0.0.1:7258:7238", "127.0.0.1:7260:7240"]

volumes:
  data-0:
  data-1:
  data-2:

secrets:
  join:
    file: secrets/join
  password:
    file: secrets/password
