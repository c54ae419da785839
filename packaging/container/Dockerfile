# In the root of the repository: docker build -f packaging/container/Dockerfile -t raftline:local .
# For the image that stands in for Redis's, add --target redis.
# For a trial, add --build-arg PGO=no: it compiles once, without profile-guided optimization.

FROM docker.io/library/rust:1.95-bookworm AS build
# The images take their libraries from this stage, and the tag of an earlier Rust release gets no security updates.
RUN apt-get update && apt-get upgrade -y
WORKDIR /src
COPY . .
ARG PGO=yes
RUN { [ "$PGO" = no ] || rustup component add llvm-tools; } && packaging/build-optimized
RUN packaging/container/make-root target/optimized/raftline /image

FROM build AS build-redis
RUN apt-get update && apt-get install -y --no-install-recommends busybox gosu netcat-openbsd procps tini
RUN packaging/container/make-redis-root target/optimized/raftline /image-redis

FROM scratch AS redis
COPY --from=build-redis /image-redis/ /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# The root may be read-only.
ENV TMPDIR=/data
# As in Redis's and Valkey's images, only the container's network limits who can connect without a password.
ENV RAFTLINE_PROTECTED_MODE=no
# For `raftline status` and the other tools.
ENV RAFTLINE_ADDR=127.0.0.1:6379
EXPOSE 6379
VOLUME /data
WORKDIR /data
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

# The default target, because it is the last.
FROM scratch
COPY --from=build /image/ /
# A new Docker volume takes its owner from this directory.
COPY --from=build --chown=65532:65532 /image/var/empty/ /var/lib/raftline/
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 65532:65532
ENV PATH=/usr/bin
# The only writable directory. Temporary files are unlinked as soon as they are open.
ENV TMPDIR=/var/lib/raftline
ENV RAFTLINE_LISTEN__ADMIN=0.0.0.0:7240
# Clients, peers, and HTTP for health checks and metrics.
EXPOSE 7238 7239 7240
VOLUME /var/lib/raftline
HEALTHCHECK --interval=5s --timeout=5s --start-period=1m CMD ["raftline", "ready"]
ENTRYPOINT ["raftline"]
CMD ["serve"]
