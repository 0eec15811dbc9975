# Three nodes with ports published on the host, for clients outside Docker:
#
#   KEYVAL__CLIENT__PASSWORD=... docker compose -f docker/outside.yml up -d
#
# Cluster clients connect to the addresses that nodes announce, so each node has its own host ports and announces those. Set HOST
# to the host's name or address as clients see it. The ports are published on every interface, so the password is required.
version: "3.8"

x-node: &node
  image: keyval
  stop_grace_period: 30s
  restart: unless-stopped

x-settings: &settings
  KEYVAL__CLIENT__PASSWORD: ${KEYVAL__CLIENT__PASSWORD:?set KEYVAL__CLIENT__PASSWORD to a long random password}
  KEYVAL__NODE__DRAINED_FILE: /var/lib/keyval/drained

services:
  node-1:
    <<: *node
    build:
      context: ..
      dockerfile: docker/Dockerfile
    ports: ["6234:6234", "7234:7234", "9234:9234"]
    environment:
      <<: *settings
      KEYVAL__NODE__NAME: node-1
      KEYVAL__MESH__JOIN: node-2:16234,node-3:16234
      KEYVAL__MESH__FOUND: "true"
      KEYVAL__CLIENT__ANNOUNCE: ${HOST:-127.0.0.1}:6234
      KEYVAL__CLUSTER__ANNOUNCE: ${HOST:-127.0.0.1}:7234
    volumes: ["node-1:/var/lib/keyval"]
  node-2:
    <<: *node
    ports: ["6235:6234", "7235:7234", "9235:9234"]
    environment:
      <<: *settings
      KEYVAL__NODE__NAME: node-2
      KEYVAL__MESH__JOIN: node-1:16234,node-3:16234
      KEYVAL__CLIENT__ANNOUNCE: ${HOST:-127.0.0.1}:6235
      KEYVAL__CLUSTER__ANNOUNCE: ${HOST:-127.0.0.1}:7235
    volumes: ["node-2:/var/lib/keyval"]
  node-3:
    <<: *node
    ports: ["6236:6234", "7236:7234", "9236:9234"]
    environment:
      <<: *settings
      KEYVAL__NODE__NAME: node-3
      KEYVAL__MESH__JOIN: node-1:16234,node-2:16234
      KEYVAL__CLIENT__ANNOUNCE: ${HOST:-127.0.0.1}:6236
      KEYVAL__CLUSTER__ANNOUNCE: ${HOST:-127.0.0.1}:7236
    volumes: ["node-3:/var/lib/keyval"]

volumes:
  node-1:
  node-2:
  node-3:
