#!/usr/bin/env bash
# Runs a command as process 1 of new namespaces, with no link to the host's network. When it ends, so does every process, mount, link
# and firewall rule in them. Its cgroups are children of the caller's, so the caller's limits hold.
#
# Usage: tests/kubernetes/isolate.sh COMMAND...
set -euo pipefail

state=$KEYVAL_KUBERNETES/state
logs=$KEYVAL_KUBERNETES/logs
programs=$KEYVAL_KUBERNETES/programs
hierarchies=()
cgroups=()

remove_cgroup() {
  local attempt
  # The kernel takes a moment to end the processes.
  for ((attempt = 0; attempt < 60; attempt++)); do
    find "$1" -depth -type d -exec rmdir {} + 2>/dev/null && return
    sleep 0.5
  done
  echo "cannot remove the cgroup $1" >&2
  return 1
}

clean_up() {
  local status=$? cgroup
  for cgroup in "${cgroups[@]}"; do remove_cgroup "$cgroup" || status=1; done
  rm -rf "$state"
  exit "$status"
}

if ! mkdir "$state"; then
  echo "another run is using $state; if not, delete it" >&2
  exit 1
fi
trap clean_up EXIT
rm -rf "$logs"
mkdir "$logs"

while IFS=: read -r _ hierarchy path; do
  parent=/sys/fs/cgroup/${hierarchy#name=}${path%/}
  if [ -z "$hierarchy" ] || [ ! -d "$parent" ]; then continue; fi
  cgroup=$parent/keyval-kubernetes-$$
  mkdir "$cgroup"
  hierarchies+=("$hierarchy")
  cgroups+=("$cgroup")
  case ,$hierarchy, in
    *,cpuset,*) for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$cgroup/$file"; done ;;
    *,memory,*) echo 5G >"$cgroup/memory.limit_in_bytes" ;;
    # On a busy host, all pods together would otherwise get the time of one process, and miss heartbeats.
    *,cpu,*) echo 8192 >"$cgroup/cpu.shares" ;;
  esac
done </proc/self/cgroup

(
  for cgroup in "${cgroups[@]}"; do echo "$BASHPID" >"$cgroup/cgroup.procs"; done
  exec env -i HOME="$state" LOGS="$logs" PROGRAMS="$programs" HIERARCHIES="${hierarchies[*]}" \
    PATH="$programs/conda/bin:$programs/debian/usr/bin:$programs/debian/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin" \
    unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc "$@"
) &
trap 'kill -KILL $!; exit 130' INT TERM HUP
wait $!
