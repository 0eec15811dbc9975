# A mesh in containers: `make up`, `make scale N=5`, `make down`. Works with docker-compose 1.29 and `docker compose`.
#
# The founder keeps its data directory in a volume. It lists the drones in mesh.join, so that it rejoins them after losing the
# volume, and founds a mesh only if there is none. Drones find the mesh through the service names. A drone that is stopped drains
# for up to node.grace and leaves; if it is started again, it joins as a new node. A drone's archive is inside its container, so
# it survives a kill but not the removal of the container.
#
# Docker restarts the containers after a crash or a reboot. A node that `keyval ctl drain` has removed idles instead of joining again,
# until its node.drained_file or its container is deleted.
version: "3.8"

x-node: &node
  image: keyval
  stop_grace_period: 30s
  restart: unless-stopped

services:
  founder:
    <<: *node
    build:
      context: ..
      dockerfile: docker/Dockerfile
    ports:
      # Published on loopback only. Set KEYVAL__CLIENT__PASSWORD before publishing them more widely.
      - "127.0.0.1:${KEYVAL_PORT:-6234}:6234" # client port
      - "127.0.0.1:${KEYVAL_CONSOLE_PORT:-8234}:8234" # HTTP console
    environment:
      KEYVAL__NODE__NAME: founder
      KEYVAL__MESH__JOIN: drone:16234
      KEYVAL__MESH__FOUND: "true"
      KEYVAL__NODE__DRAINED_FILE: /var/lib/keyval/drained
    volumes:
      - founder:/var/lib/keyval

  drone:
    <<: *node
    scale: 2
    environment:
      KEYVAL__MESH__JOIN: founder:16234,drone:16234
      KEYVAL__NODE__DRAINED_FILE: /var/lib/keyval/drained
      KEYVAL__NODE__ON_TERM: leave
      KEYVAL__NODE__GRACE: 27s # less than stop_grace_period
    depends_on:
      - founder

volumes:
  founder:
