# An application behind a proxy, for the nodes of compose.yaml:
#
#   docker compose -f compose.yaml -f compose.proxy.yaml up --wait
services:
  proxy:
    image: raftline:local
    pull_policy: never
    hostname: proxy
    # The image's health check asks port 7240. No port is published, so only this project's containers can connect.
    command: [proxy, "--listen=0.0.0.0:6379", --allow-remote-clients, "--admin=0.0.0.0:7240"]
    environment:
      RAFTLINE_ADDR: raftline-0,raftline-1,raftline-2
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    # The proxy serves its remaining clients for up to 30 s, and then waits up to 5 s for the replies in flight.
    stop_grace_period: 40s
    # Compose stops a service before those that it depends on, so the nodes serve until the application has ended.
    depends_on: [raftline-0, raftline-1, raftline-2]

  app:
    image: ${APP_IMAGE:?name the image of your application}
    environment:
      REDIS_URL: redis://proxy:6379
    # The application logs in with this, as it would on a node.
    secrets: [password]
    # Workers need this time to finish or return their jobs.
    stop_grace_period: 30s
    # Compose then stops the proxy after the application.
    depends_on:
      proxy: {condition: service_healthy}
