# A mesh in containers: `make up`, `make scale N=5`, `make down`. Works with docker-compose 1.29 and `docker compose`.
#
# All data is in two volumes, which only `down --volumes` deletes. The drones share one, in which each claims a folder. Start as
# many drones as have stopped: `make scale` keeps their number in the file .env, beside this one.
#
# The founder lists the drones in mesh.join, so that it rejoins them after losing its volume, and founds a mesh only if there is none.
# No service depends on another, so that all stop together and none hands its data over.
#
# Docker restarts the containers after a crash or a reboot. A node that `keyval ctl drain` has removed idles instead of joining again,
# until its node.drained_file is deleted, or a drone's container.
version: "3.8"

x-node: &node
  image: keyval
  stop_grace_period: 1h
  restart: unless-stopped

# Compose stops a container in the same way for a restart and for a scale-down. So a node first hands over any last replica, and
# leaves the roster if it does not return.
x-stops: &stops
  KEYVAL__NODE__RETURN_WITHIN: 20s
  KEYVAL__NODE__GRACE: 59m # less than stop_grace_period
  KEYVAL__NODE__REJOIN_AFTER_DROP: "true"
  KEYVAL__NODE__DRAINED_FILE: /var/lib/keyval/drained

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
      <<: *stops
      KEYVAL__NODE__NAME: founder
      KEYVAL__MESH__JOIN: drone:16234
      KEYVAL__MESH__FOUND: "true"
    volumes:
      - founder:/var/lib/keyval

  drone:
    <<: *node
    scale: ${KEYVAL_DRONES:-2}
    environment:
      <<: *stops
      KEYVAL__MESH__JOIN: founder:16234,drone:16234
      KEYVAL__NODE__DATA_DIR: /var/lib/keyval/drones
      KEYVAL__NODE__SHARE_DATA_DIR: "true"
    volumes:
      - drones:/var/lib/keyval/drones

volumes:
  founder:
  drones:
