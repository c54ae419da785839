# In the root of the repository: docker build -f packaging/container/Dockerfile -t raftline:local .

FROM docker.io/library/rust:1-trixie AS build
WORKDIR /src
COPY . .
RUN rustup component add llvm-tools && packaging/build-optimized
RUN packaging/container/make-root target/optimized/raftline /image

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
