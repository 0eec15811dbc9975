"""Operates the chart on a real cluster, under load through its Service. run.sh starts the cluster and this program.

After each step, every acknowledged write must be there. In a planned step, no write may get an error, and no new
connection may fail. The pods evict keys when they are full, so an eviction shows as a lost key.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import images
from load import Load
from release import Failure, Release, check, get, is_ready, run, until
from resp import ReplyError

CHART = Path("docker/kubernetes/chart")
RELEASED_CHART = Path("tests/fixtures/chart-0.7.0.tar.gz")

VALUES = {
    "image": {"repository": images.REPOSITORY, "tag": "new"},
    "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "256Mi"}},
    # The low budget makes moves last long enough to be interrupted.
    "settings": {"memory.policy": "allkeys-lru", "placement.budget": "1MiB"},
}

BALLAST_BYTES = 32 * 1024
DOCUMENTS = 3000


def write_json(name: str, content: object) -> Path:
    path = Path(os.environ["HOME"], name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content))
    return path


def install(name: str, chart: Path, values: dict[str, Any], replicas: int = 3, stateful_set: str = "") -> Release:
    began = time.monotonic()
    run("helm", "install", name, chart, "--values", write_json("values.json", values))
    release = Release(stateful_set or name)
    release.find_service()
    release.settle(replicas)
    print(f"install {release.name}: {time.monotonic() - began:.0f} s")
    return release


def ctl(release: Release, *arguments: str) -> None:
    run("kubectl", "exec", f"{release.name}-0", "--", "keyval", "ctl", *arguments)


def upgrade(release: Release, values: str) -> None:
    # Helm 4 does not take `replicas` back from `kubectl scale` without the flag.
    run("helm", "upgrade", release.name, CHART, "--reuse-values", "--force-conflicts", "--set", values)


def scale(release: Release, replicas: int) -> None:
    run("kubectl", "scale", f"statefulset/{release.name}", f"--replicas={replicas}")


def delete_pod(release: Release, name: str) -> set[str]:
    """Returns the pod's uid, without waiting for its end."""
    uid = release.pods()[name]["metadata"]["uid"]
    run("kubectl", "delete", "pod", name, "--wait=false")
    return {uid}


@contextmanager
def under_load(release: Release, step: str, is_planned: bool = True) -> Iterator[None]:
    began = time.monotonic()
    try:
        with Load(step.replace(" ", "-"), release.connect) as load:
            yield
    except Failure:
        print(release.describe())
        raise
    release.keys += load.acknowledged
    lost = release.count_lost_keys()
    print(
        f"{step}: {time.monotonic() - began:.0f} s, {len(load.acknowledged)} writes, "
        f"{lost} of {len(release.keys)} lost, {load.errors.total()} errors, "
        f"{load.closed_connections} connections closed, longest write {load.longest_write_seconds:.1f} s"
    )
    check(load.acknowledged, "no write was acknowledged")
    check(lost == 0, f"{lost} acknowledged writes are lost")
    check(not is_planned or not load.errors, f"clients got errors: {dict(load.errors)}")


@contextmanager
def filled(release: Release, percent: int) -> Iterator[None]:
    """Fills the fullest pod to this part of its memory.max, and checks afterwards that all those keys are left."""
    connections = [release.connect_to(pod) for pod in release.pods().values()]

    def fullest() -> float:
        return max(100 * connection.info("used_memory") / connection.info("maxmemory") for connection in connections)

    keys: list[str] = []
    while fullest() < percent:
        for _ in range(32):
            keys.append(f"ballast:{len(keys)}")
            connections[0].call("SET", keys[-1], os.urandom(BALLAST_BYTES))  # does not compress
    print(f"filled to {fullest():.0f} % of memory.max, with {len(keys) * BALLAST_BYTES >> 20} MiB")
    for connection in connections:
        connection.close()
    yield
    with release.connect() as connection:
        missing = sum(connection.call("DEL", key) == 0 for key in keys)
    check(missing == 0, f"{missing} keys were evicted or lost")


class CopyMeter:
    """Adds up the bytes that pods send in full copies, also across their restarts."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self.sent: dict[str, int] = {}
        self.read()
        self.sent_before = sum(self.sent.values())

    def read(self) -> None:
        """Call this every second or so. A pod runs for longer than that after it was told to stop."""
        for pod in self.release.pods().values():
            if pod["status"].get("podIP") and pod["status"].get("phase") == "Running":
                with self.release.connect_to(pod) as connection:
                    self.sent[pod["metadata"]["uid"]] = connection.info("chain_bytes_streamed")

    def copied_bytes(self) -> int:
        return sum(self.sent.values()) - self.sent_before


def check_quiet_logs(release: Release) -> None:
    check(not release.problems(), f"a new mesh has problems: {release.problems()}")
    for name in release.pod_names(3):
        for line in run("kubectl", "logs", name).splitlines():
            check("WrongNode" not in line and "may take about" not in line, f"{name} logs: {line}")


def delete_head(release: Release) -> None:
    with under_load(release, "delete the head's pod"):
        head = release.ask("LOCATE", "key")["holders"][0]["name"]
        release.settle(3, delete_pod(release, head))


def scale_up_and_down(release: Release) -> None:
    def holds_ranges(name: str) -> bool:
        return any(node["name"] == name and node["holds"] > 0 for node in release.ask("NODES")["nodes"])

    with under_load(release, "3 to 5 with helm"):
        upgrade(release, "replicas=5")
        until("the mesh has spread", lambda: all(map(holds_ranges, release.pod_names(5))))
        release.settle(5)
    with under_load(release, "5 to 3 with kubectl"):
        scale(release, 3)
        release.settle(3)
    with filled(release, 25), under_load(release, "3 to 5 on the old volumes, deleting a pod while ranges move"):
        scale(release, 5)
        until("ranges move", lambda: "ranges-moving" in release.problems())
        old_pods = delete_pod(release, f"{release.name}-1")
        until("the pod hands over", lambda: {"node-stopping", "node-suspect"} & set(release.problems()))
        check("ranges-moving" in release.problems(), "the moves have ended before the pod stopped")
        release.settle(5, old_pods)
    with under_load(release, "5 to 3 with helm, after a drain"):
        leavers = release.pod_names(5)[3:]
        for name in leavers:
            ctl(release, "drain", name)
        until("the drained nodes have left", lambda: release.ask("STATUS")["nodes"]["roster"] == 3)
        until("their pods are not ready", lambda: not any(is_ready(release.pods()[name]) for name in leavers))
        upgrade(release, "replicas=3")
        release.settle(3)


def scale_to_one(release: Release) -> None:
    """A majority of the voters leaves at once."""
    with under_load(release, "3 to 1 with helm, and back"):
        first_pod = release.pods()[f"{release.name}-0"]["metadata"]["uid"]
        upgrade(release, "replicas=1")
        release.settle(1)
        upgrade(release, "replicas=3")
        release.settle(3)
        check(first_pod in release.uids(), "the pod that stays has restarted")


def restart_when_full(release: Release) -> None:
    # A packed mesh would spread while it is filled.
    ctl(release, "config", "set", "placement.spread", "always")
    until("every pod holds ranges", lambda: all(node["holds"] > 0 for node in release.ask("NODES")["nodes"]))
    release.settle(3)
    with filled(release, 75):
        with under_load(release, "rolling restart at 75 %"):
            meter = CopyMeter(release)
            old_pods = release.uids()
            run("kubectl", "rollout", "restart", f"statefulset/{release.name}")

            def is_done() -> bool:
                meter.read()
                return release.is_settled(3, old_pods)

            until("all pods have restarted", is_done)
        check(meter.copied_bytes() == 0, f"the restart has copied {meter.copied_bytes()} bytes")
        with under_load(release, "3 to 1, which does not fit, and back"):
            old_pods = {release.pods()[name]["metadata"]["uid"] for name in release.pod_names(3)[1:]}
            scale(release, 1)
            until("status says why a pod stays", lambda: "memory.max" in release.problems().get("node-stopping", ""))
            until("the other pod has gone", lambda: len(release.pods()) == 2)
            print(f"  {release.problems()['node-stopping']}")
            scale(release, 3)
            release.settle(3, old_pods)


def drain_host(release: Release) -> None:
    """Evicts all pods within their disruption budget, while a search index is built and queried."""

    def has_all_documents() -> bool:
        try:
            found = release.call("FT.SEARCH", "documents", "common", "LIMIT", "0", "0")[0]
        except ReplyError as error:
            raise Failure(f"a query has failed: {error}") from error
        check(found == DOCUMENTS, f"a query has found {found} of {DOCUMENTS} documents")
        return True

    with release.connect() as connection:
        for number in range(DOCUMENTS):
            connection.call("HSET", f"document:{number}", "text", f"word{number} common")
    with under_load(release, "kubectl drain with a search index"):
        old_pods = release.uids()
        release.call("FT.CREATE", "documents", "PREFIX", "1", "document:", "SCHEMA", "text", "TEXT")
        command = ["kubectl", "drain", "node1", "--delete-emptydir-data", f"--pod-selector=app={release.name}"]
        with subprocess.Popen(
            [*command, "--timeout=240s"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        ) as drain:
            # There is no other host, so the evicted pods must return to this one.
            until("a pod waits for a host", lambda: release.uids() - old_pods)
            run("kubectl", "uncordon", "node1")
            until("all pods have moved", lambda: has_all_documents() and release.is_settled(3, old_pods))
        check(drain.returncode == 0, "kubectl drain has failed")
    release.call("FT.DROPINDEX", "documents")


def delete_all_pods(release: Release) -> None:
    with under_load(release, "delete all pods", is_planned=False):
        old_pods = release.uids()
        run("kubectl", "delete", "pods", f"--selector=app={release.name}", "--wait=false")
        release.settle(3, old_pods)


def lose_volume(release: Release) -> None:
    """The second pod hands its ranges and its vote to the third, which serves alone until both are back."""
    with under_load(release, "lose a volume, and delete another pod meanwhile", is_planned=False):
        run("kubectl", "cordon", "node1")
        lost = f"{release.name}-0"
        old_ids = {node["id"] for node in release.ask("NODES")["nodes"]}
        run("kubectl", "delete", "pvc", f"data-{lost}", "--wait=false")
        container = release.pods()[lost]["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        old_pods = delete_pod(release, lost)
        run("ctr", "--namespace", "k8s.io", "tasks", "kill", "--signal", "SIGKILL", container)
        old_pods |= delete_pod(release, f"{release.name}-1")
        until("both pods have exited", lambda: not release.uids() & old_pods)
        until("the last pod accepts writes", lambda: release.call("SET", "alone", "1"))
        run("kubectl", "uncordon", "node1")
        release.settle(3, old_pods)
        new_ids = {node["id"] for node in release.ask("NODES")["nodes"]}
        check(len(new_ids - old_ids) == 1, "exactly one pod must have joined as a new node")


def change_password(release: Release) -> None:
    """Follows docs/kubernetes.md, in which both passwords work while the pods restart."""
    old_password = release.password
    new_password = os.urandom(16).hex()
    with under_load(release, "change the password"):
        old_pods = release.uids()
        release.call("ACL", "SETUSER", "default", f">{new_password}")
        upgrade(release, f"auth.password={new_password}")
        release.find_service()
        release.settle(3, old_pods)
        release.call("ACL", "SETUSER", "default", f"<{old_password}")
    check(release.password == new_password, "the Secret has the old password")
    check("password-unused" not in release.problems(), "the pods have the old password")


def upgrade_from_release() -> None:
    """Follows docs/kubernetes.md."""
    values = VALUES | {"image": {"repository": images.REPOSITORY, "tag": "released"}}
    release = install("keyval-old", RELEASED_CHART, values)
    with under_load(release, "upgrade from 0.7.0"):
        old_pods = release.uids()
        upgrade(release, "image.tag=new")
        release.settle(3, old_pods)

        def has_new_level() -> bool:
            level = release.ask("STATUS")["feature_level"]
            return level["committed"] == level["supported"]

        until("the feature level has risen", has_new_level)
    run("helm", "uninstall", release.name)


def install_as_subchart() -> None:
    dependency = {"name": "keyval", "version": "*", "alias": "cache"}
    metadata = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    application = write_json("shop/Chart.yaml", metadata).parent
    shutil.copytree(CHART, application / "charts/keyval")
    values = {"global": {"team": "shop"}, "cache": VALUES | {"replicas": 1}}
    release = install("shop", application, values, replicas=1, stateful_set="shop-keyval")
    check(release.call("SET", "key", "value") == "OK", "the subchart's Service takes no write")
    run("helm", "uninstall", "shop")


# Each begins and ends with three settled pods.
SCENARIOS: dict[str, Callable[[Release], None]] = {
    "logs": check_quiet_logs,
    "head": delete_head,
    "scale": scale_up_and_down,
    "one": scale_to_one,
    "full": restart_when_full,
    "drain": drain_host,
    "all-pods": delete_all_pods,
    "volume": lose_volume,
    "password": change_password,
}

# These install releases of their own.
SEPARATE_SCENARIOS: dict[str, Callable[[], None]] = {"subchart": install_as_subchart, "upgrade": upgrade_from_release}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--released-binary", type=Path, required=True)
    parser.add_argument("scenarios", nargs="*", default=[*SCENARIOS, *SEPARATE_SCENARIOS])
    arguments = parser.parse_args()
    for name in set(arguments.scenarios) - {*SCENARIOS, *SEPARATE_SCENARIOS}:
        parser.error(f"unknown scenario {name}; there are: {' '.join([*SCENARIOS, *SEPARATE_SCENARIOS])}")
    images.load_pause()
    images.load_keyval("new", arguments.binary)
    images.load_keyval("released", arguments.released_binary)
    print(f"Kubernetes {get('node', 'node1')['status']['nodeInfo']['kubeletVersion']}")

    if chosen := [scenario for name, scenario in SCENARIOS.items() if name in arguments.scenarios]:
        release = install("keyval", CHART, VALUES | {"service": {"port": 6379}})
        for scenario in chosen:
            scenario(release)
        run("helm", "uninstall", release.name)
    for name, separate_scenario in SEPARATE_SCENARIOS.items():
        if name in arguments.scenarios:
            separate_scenario()
    until("all pods have stopped", lambda: not get("pods")["items"])


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}\nThe logs are in {os.environ['LOGS']}")
    print("passed")
