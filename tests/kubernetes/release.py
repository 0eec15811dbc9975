"""An installation of the chart, as an operator and a client see it."""

import base64
import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from resp import Address, Connection, ReplyError

DEADLINE_SECONDS = 240
KEYS_PER_READ = 200


class Failure(Exception):
    """A scenario has found a fault."""


def check(condition: object, fault: str) -> None:
    if not condition:
        raise Failure(fault)


def run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_SECONDS)
    check(result.returncode == 0, f"{' '.join(map(str, command))}: {result.stdout}{result.stderr}")
    return result.stdout


def get(*what: str) -> Any:
    return json.loads(run("kubectl", "get", *what, "--output=json"))


def until(what: str, condition: Callable[[], object]) -> None:
    """Waits for a condition, which may fail to reach a pod meanwhile."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    last_error = ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, ReplyError) as error:
            last_error = f" (last error: {error})"
        time.sleep(1)
    raise Failure(f"not within {DEADLINE_SECONDS} s: {what}{last_error}")


def is_ready(pod: Any) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Release:
    def __init__(self, name: str) -> None:
        """`name` is that of the StatefulSet."""
        self.name = name
        self.address: Address = ("", 0)
        self.password = ""
        # The keys whose writes were acknowledged. Each has its name as its value.
        self.keys: list[str] = []
        # The processes that copy each pod's log to a file, by the pod's uid.
        self.followers: dict[str, subprocess.Popen[bytes]] = {}

    def find_service(self) -> None:
        service = get("service", f"{self.name}-client")["spec"]
        self.address = (service["clusterIP"], service["ports"][0]["port"])
        self.password = base64.b64decode(get("secret", self.name)["data"]["password"]).decode()

    def connect(self) -> Connection:
        return Connection(self.address, self.password)

    def connect_to(self, pod: Any) -> Connection:
        return Connection((pod["status"]["podIP"], 6234), self.password)

    def call(self, *arguments: str) -> Any:
        with self.connect() as connection:
            return connection.call(*arguments)

    def ask(self, *question: str) -> Any:
        return json.loads(self.call("MESH", *question))

    def problems(self) -> dict[str, str]:
        return {problem["code"]: f"{problem['what']}; {problem['doing']}" for problem in self.ask("STATUS")["problems"]}

    def pod_names(self, count: int) -> list[str]:
        return [f"{self.name}-{ordinal}" for ordinal in range(count)]

    def pods(self) -> dict[str, Any]:
        pods = {pod["metadata"]["name"]: pod for pod in get("pods", f"--selector=app={self.name}")["items"]}
        for pod in pods.values():
            self.follow_log(pod)
        return pods

    def follow_log(self, pod: Any) -> None:
        """Keeps the log of a pod, which Kubernetes deletes with it."""
        name = pod["metadata"]["name"]
        uid = pod["metadata"]["uid"]
        source = Path(f"/var/log/pods/default_{name}_{uid}/keyval/0.log")
        if uid not in self.followers and source.exists():
            with self.log_file(name).open("ab") as log:
                self.followers[uid] = subprocess.Popen(["tail", "--lines=+1", "--follow", source], stdout=log)

    def log_file(self, pod_name: str) -> Path:
        return Path(os.environ["LOGS"], f"{pod_name}.log")

    def uids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def is_settled(self, replicas: int, replaced: set[str] | None = None) -> bool:
        """Whether exactly these pods are ready and on the roster, none of them is `replaced`, and nothing moves."""
        names = self.pod_names(replicas)
        pods = self.pods()
        if sorted(pods) != names:
            return False
        for pod in pods.values():
            check(all(it["restartCount"] == 0 for it in pod["status"].get("containerStatuses", [])), "a pod crashed")
            if not is_ready(pod) or pod["metadata"]["uid"] in (replaced or set()):
                return False
        status = self.ask("STATUS")
        roster = [node["name"] for node in self.ask("NODES")["nodes"] if node["state"] == "up"]
        is_moving = any(problem["code"].startswith(("ranges-", "seats-", "node-")) for problem in status["problems"])
        # A mesh that has shrunk to one pod has fewer copies than its replication.factor.
        expected = {"no-redundancy"} if replicas == 1 else set()
        is_well = {problem["code"] for problem in status["problems"] if problem["grave"]} <= expected
        return is_well and not is_moving and roster == names and status["nodes"]["voters"] == replicas

    def settle(self, replicas: int, replaced: set[str] | None = None) -> None:
        until(f"{replicas} pods have settled", lambda: self.is_settled(replicas, replaced))

    def count_lost_keys(self) -> int:
        lost = 0
        with self.connect() as connection:
            for start in range(0, len(self.keys), KEYS_PER_READ):
                keys = self.keys[start : start + KEYS_PER_READ]
                lost += sum(value != key for key, value in zip(keys, connection.call("MGET", *keys), strict=True))
        return lost

    def describe(self) -> str:
        """The state of the pods and the mesh, after a failure."""
        pods = run("kubectl", "get", "pods", "--output=wide")
        try:
            return pods + "\n".join(f"{code}: {text}" for code, text in self.problems().items())
        except (OSError, ReplyError) as error:
            return f"{pods}no status: {error}"
