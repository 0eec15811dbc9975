#!/usr/bin/env bash
# Unpacks Kubernetes and a container runtime into $KEYVAL_KUBERNETES/programs, unless they are there. Installs nothing on the system.
set -euo pipefail

version=1.34.3
programs=$KEYVAL_KUBERNETES/programs
# The copy of this script is written last, and marks the programs as complete.
cmp -s "$0" "$programs/installer" && exit
rm -rf "$programs"
mkdir -p "$programs/debian"

micromamba create -qy -p "$programs/conda" -c conda-forge \
  "kubernetes-server=$version" "kubernetes-node=$version" "kubernetes-client=$version" etcd coredns kubernetes-helm
(
  cd "$programs/debian"
  apt-get download -qq containerd runc containernetworking-plugins busybox-static \
    nftables libnftables1 libnftnl11 libmnl0 libxtables12 libjansson4 libedit2
  for package in *.deb; do dpkg -x "$package" .; done
  rm ./*.deb
)
cp "$0" "$programs/installer"
