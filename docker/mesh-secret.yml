# Gives the mesh of docker-compose.yml a secret that can be rotated without a restart:
#
#   MESH_SECRETS=/etc/keyval/mesh docker compose -f docker/docker-compose.yml -f docker/mesh-secret.yml up -d
#
# The folder holds the file `secret`, and during a rotation `next` and `previous`. User 6234 must be able to read them. The folder is
# mounted, not the files, so that the nodes see a file that is added or replaced. docs/security.md has the steps.
version: "3.8"

x-secrets: &secrets
  environment:
    KEYVAL__MESH__SECRET_FILE: /etc/keyval/mesh/secret
    KEYVAL__MESH__NEXT_SECRET_FILE: /etc/keyval/mesh/next
    KEYVAL__MESH__PREVIOUS_SECRET_FILE: /etc/keyval/mesh/previous
  volumes:
    - "${MESH_SECRETS:?set MESH_SECRETS to the folder with the secret}:/etc/keyval/mesh:ro"

services:
  founder: *secrets
  drone: *secrets
