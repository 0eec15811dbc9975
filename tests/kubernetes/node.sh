#!/usr/bin/env bash
# Starts a cluster of one node, with Services, DNS, volumes and memory limits, and runs a command beside it. Only for isolate.sh.
#
# Usage: tests/kubernetes/isolate.sh tests/kubernetes/node.sh COMMAND...
set -euo pipefail
if [ $$ != 1 ] || [ -z "${HIERARCHIES:-}" ]; then
  echo "this script changes mounts and the network; run it with isolate.sh" >&2
  exit 2
fi

state=$HOME
address=10.117.0.1
pods=10.117.1.0/24
services=10.117.96.0/24
dns_cache_seconds=30
export KUBECONFIG=$state/kubeconfig

start() {
  "$@" >"$LOGS/$1.log" 2>&1 &
}

wait_for() {
  local deadline=$((SECONDS + 180))
  until "$@" >/dev/null 2>&1; do
    if ((SECONDS > deadline)); then
      echo "gave up waiting for: $*; the logs are in $LOGS" >&2
      exit 1
    fi
    sleep 1
  done
}

# The paths that kubelet and containerd hard-code become private.
mount_private_files() {
  local folder hierarchy controller setting
  for folder in /run /var/lib /var/log; do mount -t tmpfs tmpfs "$folder"; done
  mount -t sysfs sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  for hierarchy in $HIERARCHIES; do
    folder=/sys/fs/cgroup/${hierarchy#name=}
    mkdir "$folder"
    mount -t cgroup -o "${hierarchy/#name=/none,name=}" cgroup "$folder"
    if [[ $hierarchy == *,* ]]; then
      for controller in ${hierarchy//,/ }; do ln -s "$folder" "/sys/fs/cgroup/$controller"; done
    fi
  done
  # kubelet wants these values for the whole host. It reads them from private files, and protectKernelDefaults forbids it to write.
  for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    echo "${setting#*=}" >"/run/${setting#*/}"
    mount --bind "/run/${setting#*/}" "/proc/sys/${setting%=*}"
  done
  mount --bind /dev/null /dev/kmsg
  echo "nameserver $address" >"$state/resolv.conf"
  mount --bind "$state/resolv.conf" /etc/resolv.conf
  mount --make-rshared /
}

create_network() {
  hostname node1
  ip link set lo up
  ip link add node0 type veth peer name node1
  ip address add "$address/24" dev node0
  ip link set node0 up
  ip link set node1 up
  ip route add "$services" dev node0
  echo 1 >/proc/sys/net/ipv4/ip_forward
}

start_control_plane() {
  local token
  token=$(openssl rand -hex 16)
  mkdir "$state/pki"
  echo "$token,admin,1,system:masters" >"$state/pki/tokens"
  openssl genrsa -out "$state/pki/accounts.key" 2048 2>/dev/null
  install -m 600 /dev/stdin "$KUBECONFIG" <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
users: [{name: admin, user: {token: "$token"}}]
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", certificate-authority: $state/pki/apiserver.crt}}]
END
  start etcd --data-dir /run/etcd
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$state/pki" --bind-address 127.0.0.1 \
    --advertise-address "$address" --token-auth-file "$state/pki/tokens" --authorization-mode RBAC \
    --service-cluster-ip-range "$services" --kubelet-preferred-address-types InternalIP \
    --service-account-key-file "$state/pki/accounts.key" --service-account-signing-key-file "$state/pki/accounts.key" \
    --service-account-issuer https://kubernetes.default.svc
  wait_for kubectl get --raw /readyz
  start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
    --service-account-private-key-file "$state/pki/accounts.key" --root-ca-file "$state/pki/apiserver.crt"
  start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
}

# Neither containerd nor kubelet asks for a lower OOM score or more open files, which would need CAP_SYS_RESOURCE.
start_containerd() {
  mkdir "$state/cni"
  cat >"$state/cni/pods.conflist" <<END
{
  "cniVersion": "1.0.0",
  "name": "pods",
  "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "$pods", "routes": [{"dst": "10.117.0.0/16"}]}}]
}
END
  cat >"$state/containerd.toml" <<END
version = 2
root = "$state/containerd"
disabled_plugins = [
  "io.containerd.internal.v1.opt",
  "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper",
  "io.containerd.snapshotter.v1.zfs",
]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "images.test/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$PROGRAMS/debian/usr/lib/cni"
conf_dir = "$state/cni"
END
  start containerd --config "$state/containerd.toml"
  wait_for test -S /run/containerd/containerd.sock
}

start_kubelet() {
  cat >"$state/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $address
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: $state/resolv.conf
volumePluginDir: $state/plugins
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
  start kubelet --kubeconfig "$KUBECONFIG" --config "$state/kubelet.yaml" --root-dir "$state/kubelet" \
    --cert-dir "$state/pki" --node-ip "$address"
}

# The zeros leave the host's connection tracking as it is.
start_proxy() {
  local architecture
  architecture=$(uname -m)-linux-gnu
  LD_LIBRARY_PATH=$PROGRAMS/debian/usr/lib/$architecture:$PROGRAMS/debian/lib/$architecture \
    start kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr "$pods" --oom-score-adj 0 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
}

start_dns() {
  cat >"$state/Corefile" <<END
cluster.local:53 {
    bind $address
    errors
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
        ttl $dns_cache_seconds
    }
    cache $dns_cache_seconds
}
.:53 {
    bind $address
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
  start coredns -conf "$state/Corefile"
}

# A volume is not reused after its claim is deleted.
create_volumes() {
  local number
  {
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
END
    for number in {1..24}; do
      mkdir -p "$state/volumes/$number"
      cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  storageClassName: local
  capacity: {storage: 8Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $state/volumes/$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
    done
  } | kubectl create --validate=false -f - >/dev/null
}

mount_private_files
create_network
start_containerd
start_control_plane
start_kubelet
start_proxy
start_dns
create_volumes
wait_for kubectl wait --for=condition=Ready node/node1 --timeout=60s
echo "the node is ready after $SECONDS s"
# As process 1, this shell also reaps orphans while it waits.
"$@" &
wait $!
