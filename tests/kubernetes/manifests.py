"""Reads the example manifests, and builds the pods that KubeRay would create from them."""

from pathlib import Path
from typing import Any

import yaml

Object = dict[str, Any]

DOCS = Path(__file__).resolve().parents[2] / "docs"
IN_MEMORY = DOCS / "kuberay.yaml"
STORED = DOCS / "kuberay-stored.yaml"
GATEWAY = DOCS / "kuberay-gateway.yaml"
WEB = DOCS / "kuberay-web.yaml"


def find_all(file: Path, kind: str) -> list[Object]:
    """Return the file's objects of this kind."""
    return [found for found in yaml.safe_load_all(file.read_text()) if found["kind"] == kind]


def find(file: Path, kind: str) -> Object:
    """Return the file's only object of this kind."""
    (found,) = find_all(file, kind)
    return found


def pod_from(template: Object, name: str, labels: dict[str, str] | None = None) -> Object:
    """Build a pod from a template, with the labels that its owner would add."""
    labels = template.get("metadata", {}).get("labels", {}) | (labels or {})
    metadata = {"name": name, "labels": labels}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}


def citizen_pods(cluster: Object, size: str = "replicas") -> list[Object]:
    """Build the pods of the island's groups. `size` names the field that says how many."""
    name, pods = cluster["metadata"]["name"], []
    for group in cluster["spec"]["workerGroupSpecs"]:
        if group["labels"].get("pool") == "island":
            labels = {"ray.io/cluster": name, "ray.io/group": group["groupName"], **group["labels"]}
            for number in range(group[size]):
                pod_name = f"{name}-{group['groupName']}-{number}"
                pods.append(pod_from(group["template"], pod_name, labels))
    return pods
