#!/usr/bin/env bash
# Prints the plain manifest. After a change to the chart: docker/kubernetes/render.sh > docker/kubernetes/statefulset.yaml
set -euo pipefail

cat <<'HEADER'
# A mesh in Kubernetes without Helm. Generated from the chart by render.sh; docs/kubernetes.md explains it.
#
# Set `image` below, then:
#   kubectl create secret generic keyval --from-literal=password="$(openssl rand -hex 16)" --from-literal=mesh-secret="$(openssl rand -hex 32)"
#   kubectl apply -f statefulset.yaml
# For a mesh that is already running, read docs/upgrading.md first.
HEADER
"${KEYVAL_HELM:-helm}" template keyval "$(dirname "$0")/chart" --set auth.existingSecret=keyval | grep -v -e '^# Source: ' -e '^$'
