#!/usr/bin/env python3
"""Whether the example hangs together, as far as that can be seen without a cluster: docker/kubernetes/check.py"""
import pathlib
import re
import sys

import yaml

folder = pathlib.Path(__file__).parent
parts = {part["kind"]: part for part in yaml.safe_load_all((folder / "statefulset.yaml").read_text())}
known = set(re.findall(r"^\[([a-z]+)\]", (folder / "../../config/default.toml").read_text(), re.M))
service, budget, pods = parts["Service"], parts["PodDisruptionBudget"], parts["StatefulSet"]
template = pods["spec"]["template"]
labels, (container,) = template["metadata"]["labels"], template["spec"]["containers"]
ports = {port["name"]: port["containerPort"] for port in container["ports"]}
variables = [variable["name"] for variable in container["env"]]
mounted = {mount["name"] for mount in container["volumeMounts"]}
checks = {
    "each kind names its version": all(part["apiVersion"] and part["metadata"]["name"] for part in parts.values()),
    "the service selects the pods": service["spec"]["selector"] == labels,
    "so does the stateful set": pods["spec"]["selector"]["matchLabels"] == labels,
    "so does the budget": budget["spec"]["selector"]["matchLabels"] == labels,
    "the pods' names are the service's": pods["spec"]["serviceName"] == service["metadata"]["name"],
    "the service's ports are the pods'": {port["name"]: port["port"] for port in service["spec"]["ports"]} == ports,
    "what is mounted is claimed": mounted == {it["metadata"]["name"] for it in pods["spec"]["volumeClaimTemplates"]},
    "a probe names a port that is there": container["livenessProbe"]["tcpSocket"]["port"] in ports,
    "a dropped pod can return": {"name": "KEYVAL__NODE__REJOIN_AFTER_DROP", "value": "true"} in container["env"],
    "settings are in sections that are there": all(
        name.split("__")[1].lower() in known for name in variables if name.startswith("KEYVAL__")
    ),
}
wrong = [claim for claim, holds in checks.items() if not holds]
sys.exit(f"statefulset.yaml: not so: {'; '.join(wrong)}" if wrong else 0)
