# One image for every node of a mesh: docker build -f docker/Dockerfile -t keyval .
FROM debian:bookworm-slim AS bare
# The user is numeric, so that Kubernetes can verify runAsNonRoot.
RUN groupadd --system --gid 6234 keyval \
 && useradd --system --uid 6234 --gid 6234 --home-dir /var/lib/keyval --create-home keyval
USER 6234:6234
WORKDIR /var/lib/keyval
# A new volume gets the owner of the folder that it covers. This one is for the drones of docker-compose.yml.
RUN mkdir -m 700 drones
# A container's clients and peers are other containers, so private addresses need no password here. Any other address is refused
# on every port until KEYVAL__CLIENT__PASSWORD is set.
ENV KEYVAL__NODE__DATA_DIR=/var/lib/keyval/data \
    KEYVAL__CLIENT__PROTECTED=private
# Client port, cluster port, HTTP console, peer port.
EXPOSE 6234 7234 8234 9234 16234
# Healthy: the node answers and knows who commands. What is wrong elsewhere in the mesh makes no container unhealthy.
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s CMD ["keyval", "ctl", "health"]
ENTRYPOINT ["keyval"]
CMD ["node"]

FROM rust:1.95-bookworm AS sources
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo/
COPY benches benches/
COPY crates crates/
COPY fuzz/Cargo.toml fuzz/
COPY src src/

# The workspace with empty crates. It changes only with the manifests, so the layer that builds the dependencies stays cached.
FROM sources AS skeleton
RUN find benches crates src -type f ! -name Cargo.toml ! -name lib.rs ! -path '*benches/*.rs' -delete \
 && find benches crates src -type d -empty -delete \
 && find benches crates src -name '*.rs' -exec truncate -s 0 {} + \
 && mkdir crates/lab/src && echo 'fn main() {}' | tee src/main.rs > crates/lab/src/main.rs

FROM rust:1.95-bookworm AS build
# If set, the build uses profile-guided optimisation, as releases do. It then compiles everything twice, and caches no dependencies.
ARG PGO=
WORKDIR /src
COPY --from=skeleton /src ./
RUN if [ -n "$PGO" ]; then rustup component add llvm-tools; else cargo build --release --locked --package keyval; fi
COPY packaging/pgo.sh packaging/
COPY --from=sources /src ./
RUN find crates src -name '*.rs' -exec touch {} + \
 && if [ -n "$PGO" ]; then packaging/pgo.sh target; else cargo build --release --locked --package keyval; fi \
 && strip -o /keyval target/release/keyval

FROM bare
# Whom to trust, for backups in object stores and encrypted databases.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /keyval /usr/local/bin/keyval
