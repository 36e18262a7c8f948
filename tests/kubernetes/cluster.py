"""Simulates the machines and disks of a Kubernetes cluster around a real control plane."""

import uuid
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from tests.kubernetes.control_plane import ApiError, ControlPlane
from tests.kubernetes.manifests import Object
from tests.support.soon import until

HOSTNAME = "kubernetes.io/hostname"
ZONE = "topology.kubernetes.io/zone"

_NODES = "/api/v1/nodes"
_VOLUMES = "/api/v1/persistentvolumes"
_IMMEDIATELY = {"gracePeriodSeconds": 0}


def prepare(plane: ControlPlane) -> None:
    """Add a default storage class, and a RayCluster type that accepts any fields."""
    storage_class = {
        "metadata": {
            "name": "disks",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    plane.request("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "ray.io",
        "scope": "Namespaced",
        "names": {"kind": "RayCluster", "plural": "rayclusters"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definition = {"metadata": {"name": "rayclusters.ray.io"}, "spec": spec}
    plane.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    plane.kubectl("wait", "crd/rayclusters.ray.io", "--for=condition=Established", "--timeout=60s")


class Cluster:
    """A new namespace with the `baseline` security policy, and machines that `clear` removes."""

    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        self.namespace = uuid.uuid4().hex[:8]
        self.zones: dict[str, str | None] = {}
        """Each machine's zone."""
        self._path = f"/api/v1/namespaces/{self.namespace}"
        labels = {"pod-security.kubernetes.io/enforce": "baseline"}
        metadata = {"name": self.namespace, "labels": labels}
        plane.request("POST", "/api/v1/namespaces", {"metadata": metadata})

    def clear(self) -> None:
        """Remove the pods, machines and disks."""
        self.delete_pods()
        self.plane.request("DELETE", _NODES)
        self.plane.request("DELETE", _VOLUMES)

    def add_machines(self, zones: Sequence[str | None], disk_scope: str = HOSTNAME) -> None:
        """Add a machine and two disks in each zone. `disk_scope` is the label that ties a disk.

        One machine has room for all pods, so only their rules can keep them apart.
        """
        for zone in zones:
            name = f"{self.namespace}-{len(self.zones)}"
            self.zones[name] = zone
            labels = {HOSTNAME: name} | ({ZONE: zone} if zone else {})
            size = {"cpu": "64", "memory": "256Gi", "pods": "50"}
            node = {"metadata": {"name": name, "labels": labels}, "status": {"allocatable": size}}
            self.plane.request("POST", _NODES, node)
            place = {"key": disk_scope, "operator": "In", "values": [labels[disk_scope]]}
            disk = {
                "storageClassName": "disks",
                "capacity": {"storage": "1Ti"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": "/disk"},
                "nodeAffinity": {
                    "required": {"nodeSelectorTerms": [{"matchExpressions": [place]}]}
                },
            }
            for volume in (f"{name}-a", f"{name}-b"):
                self.plane.request("POST", _VOLUMES, {"metadata": {"name": volume}, "spec": disk})
        # The scheduler learns of machines in order, so it knows them all once it can use the last.
        self._await_scheduler(name)

    def lose_zone(self, zone: str) -> None:
        """Make a zone's machines unreachable. They stay listed, as in a real outage."""
        taint = {"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}
        for name in self.zones:
            if self.zones[name] == zone:
                self.plane.request("PATCH", f"{_NODES}/{name}", {"spec": {"taints": [taint]}})
        marker = f"{self.namespace}-marker"  # too small for any other pod
        node = {"metadata": {"name": marker, "labels": {HOSTNAME: marker}}}
        self.plane.request("POST", _NODES, {**node, "status": {"allocatable": {"pods": "1"}}})
        self._await_scheduler(marker)
        self.plane.request("DELETE", f"{_NODES}/{marker}")

    def apply(self, file: Path) -> None:
        """Apply a manifest with `kubectl`."""
        self.kubectl("apply", "--validate=strict", f"--filename={file}")

    def kubectl(self, *arguments: str) -> str:
        """Run `kubectl` in the namespace."""
        return self.plane.kubectl(f"--namespace={self.namespace}", *arguments)

    def place(self, pods: Sequence[Object]) -> list[str]:
        """Create the pods in order, and return the machine that the scheduler chooses for each."""
        return [self._create(pod, lambda seen: seen["spec"].get("nodeName")) for pod in pods]

    def place_in_vain(self, pod: Object) -> str:
        """Create a pod that must stay pending, and return the scheduler's reason."""

        def reason(seen: Object) -> str | None:
            assert "nodeName" not in seen["spec"]
            return next((each["message"] for each in seen["status"].get("conditions", [])), None)

        return self._create(pod, reason)

    def mark_ready(self, pods: Sequence[Object]) -> None:
        """Report the pods as running, and wait until the disruption budget counts them."""
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
        for pod in pods:
            self.plane.request("PATCH", f"{self._path_of(pod)}/status", {"status": status})
        path = f"/apis/policy/v1/namespaces/{self.namespace}/poddisruptionbudgets"

        def budget() -> Object:
            return dict(self.plane.request("GET", path)["items"][0]["status"])

        until(lambda: budget()["currentHealthy"] == len(pods), budget)

    def evict(self, pod: Object) -> bool:
        """Try to evict a pod, as `kubectl drain` does. Return whether the budget allowed it."""
        name = pod["metadata"]["name"]
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        try:
            self.plane.request("POST", f"{self._path_of(pod)}/eviction", eviction)
        except ApiError as error:
            if "disruption budget" not in str(error):
                raise
            return False
        return True

    def delete(self, pod: Object) -> None:
        """Delete a pod without a grace period."""
        self.plane.request("DELETE", self._path_of(pod), _IMMEDIATELY)

    def delete_pods(self) -> None:
        """Delete all pods without a grace period."""
        self.plane.request("DELETE", f"{self._path}/pods", _IMMEDIATELY)

    def _path_of(self, pod: Object) -> str:
        return f"{self._path}/pods/{pod['metadata']['name']}"

    def _create(self, pod: Object, outcome: Callable[[Object], str | None]) -> str:
        self.plane.request("POST", f"{self._path}/pods", pod)
        read = partial(self.plane.request, "GET", self._path_of(pod))
        return str(until(lambda: outcome(read()), lambda: read()["status"]))

    def _await_scheduler(self, machine: str) -> None:
        spec = {"nodeSelector": {HOSTNAME: machine}, "containers": [{"name": "a", "image": "a"}]}
        probe = {"metadata": {"name": "probe"}, "spec": spec}
        self.place([probe])
        self.delete(probe)
