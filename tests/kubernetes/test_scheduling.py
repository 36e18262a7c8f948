"""Kubernetes' real API server and scheduler admit and place the example manifests' pods."""

import json
import os
import re
import shutil
from collections import Counter
from collections.abc import Iterator

import pytest

from tests.kubernetes import control_plane
from tests.kubernetes.cluster import ZONE, Cluster, prepare
from tests.kubernetes.manifests import (
    DOCS,
    GATEWAY,
    IN_MEMORY,
    STORED,
    WEB,
    citizen_pods,
    find,
    pod_from,
)

pytestmark = pytest.mark.slow

MUST = "PAXOS_RAY_KUBERNETES"
"""If this environment variable is set, tests fail instead of skipping when a program is missing."""

both_manifests = pytest.mark.parametrize("file", [IN_MEMORY, STORED], ids=["in-memory", "stored"])


@pytest.fixture(scope="module")
def plane(tmp_path_factory) -> Iterator[control_plane.ControlPlane]:
    missing = [program for program in control_plane.PROGRAMS if not shutil.which(program)]
    if missing and not os.environ.get(MUST):
        pytest.skip(f"needs {', '.join(missing)}: run `.ci/run kubernetes`")
    with control_plane.running(tmp_path_factory.mktemp("kubernetes")) as started:
        prepare(started)
        yield started


@pytest.fixture
def kubernetes(plane) -> Iterator[Cluster]:
    created = Cluster(plane)
    yield created
    created.clear()


def pods_of(file, size="replicas"):
    return citizen_pods(find(file, "RayCluster"), size)


@both_manifests
def test_all_objects_and_pods_are_admitted(kubernetes, file):
    for manifest in (file, GATEWAY, WEB):
        kubernetes.apply(manifest)
    spec = json.loads(kubernetes.kubectl("get", "raycluster/paxos-ray", "--output=json"))["spec"]
    assert spec == find(file, "RayCluster")["spec"]  # kubectl expands the anchors alike
    owners = [spec["headGroupSpec"], *spec["workerGroupSpecs"]]
    owners += [find(GATEWAY, "Deployment")["spec"], find(WEB, "Deployment")["spec"]]
    owners += [find(STORED, "Job")["spec"]]
    for number, owner in enumerate(owners):
        assert "no nodes" in kubernetes.place_in_vain(pod_from(owner["template"], f"p{number}"))


def test_recreated_pods_return_to_their_disks(kubernetes):
    kubernetes.add_machines("abc" * 4)
    kubernetes.apply(STORED)
    pods = pods_of(STORED)
    machines = kubernetes.place(pods)
    assert len(set(machines)) == 5
    for _ in range(3):
        kubernetes.delete_pods()
        pods.reverse()
        machines.reverse()
        assert kubernetes.place(pods) == machines


def test_a_pod_does_not_share_its_disk_with_its_terminating_predecessor(kubernetes):
    kubernetes.add_machines("abc" * 2)
    kubernetes.apply(STORED)
    pod = pods_of(STORED)[0]
    kubernetes.place([pod])
    kubernetes.kubectl("delete", "pod", pod["metadata"]["name"], "--wait=false")
    successor = {**pod, "metadata": {**pod["metadata"], "name": "successor"}}
    assert "anti-affinity" in kubernetes.place_in_vain(successor)


@both_manifests
@pytest.mark.parametrize("zones", [[None] * 5, "aaabc"], ids=["unlabeled", "uneven"])
def test_pods_start_whatever_the_zones(kubernetes, file, zones):
    kubernetes.add_machines(zones)
    kubernetes.apply(file)
    assert len(set(kubernetes.place(pods_of(file)))) == 5


@both_manifests
def test_pods_never_share_a_machine(kubernetes, file):
    kubernetes.add_machines("abca")
    kubernetes.apply(file)
    *pods, last = pods_of(file)
    assert len(set(kubernetes.place(pods))) == 4
    assert "didn't match pod" in kubernetes.place_in_vain(last)


@both_manifests
@pytest.mark.parametrize("name", ["paxos-ray", "service-raycluster-x7k2p"])
def test_pods_spread_over_machines_and_zones_under_any_cluster_name(kubernetes, file, name):
    kubernetes.add_machines("aaaaaaaabbcc")
    kubernetes.apply(file)
    renamed = {**find(file, "RayCluster"), "metadata": {"name": name}}
    machines = set(kubernetes.place(citizen_pods(renamed)))
    assert sorted(Counter(kubernetes.zones[machine] for machine in machines).values()) == [1, 2, 2]


def test_the_second_cluster_of_a_ray_service_starts_on_the_same_machines(kubernetes):
    kubernetes.add_machines("abcab")
    for name in ("service-old", "service-new"):
        renamed = {**find(IN_MEMORY, "RayCluster"), "metadata": {"name": name}}
        assert len(set(kubernetes.place(citizen_pods(renamed)))) == 5


def lose_a_zone(kubernetes, file):
    """Place the pods and lose a zone with two of them. Return those pods, which are deleted."""
    kubernetes.add_machines("abc" * 3, disk_scope=ZONE)
    kubernetes.apply(file)
    pods = pods_of(file)
    zones = [kubernetes.zones[machine] for machine in kubernetes.place(pods)]
    lost_zone = max(zones, key=zones.count)
    kubernetes.lose_zone(lost_zone)
    lost = [pod for pod, zone in zip(pods, zones, strict=True) if zone == lost_zone]
    assert len(lost) == 2
    for pod in lost:
        kubernetes.delete(pod)
    return lost


def test_the_pods_of_a_lost_zone_start_elsewhere(kubernetes):
    assert len(set(kubernetes.place(lose_a_zone(kubernetes, IN_MEMORY)))) == 2


def test_a_pod_waits_for_its_zonal_disk_until_its_claim_is_replaced(kubernetes):
    for pod in lose_a_zone(kubernetes, STORED):
        assert "PersistentVolume's node affinity" in kubernetes.place_in_vain(pod)
        claim = pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"]
        kubernetes.kubectl("delete", "pvc", claim)
        kubernetes.delete(pod)
        kubernetes.apply(STORED)
        kubernetes.place([pod])


@both_manifests
@pytest.mark.parametrize("size", ["minReplicas", "maxReplicas"])
def test_one_pod_is_evicted_at_a_time_whatever_the_autoscaler_does(kubernetes, file, size):
    kubernetes.add_machines("abc" * 3)
    kubernetes.apply(file)
    pods = pods_of(file, size)
    kubernetes.place(pods)
    kubernetes.mark_ready(pods)
    assert sum(kubernetes.evict(pod) for pod in pods) == 1


@both_manifests
def test_the_guides_upgrade_waits_until_a_deleted_pod_is_ready_again(kubernetes, file):
    guide = (DOCS / "deployment.md").read_text()
    (wait,) = re.findall(r"kubectl (wait pdb/.*) --timeout=", guide)
    kubernetes.add_machines("abc" * 2)
    kubernetes.apply(file)
    first, *others = pods = pods_of(file)
    kubernetes.place(pods)
    kubernetes.mark_ready(pods)
    kubernetes.delete(first)
    kubernetes.place([first])
    kubernetes.mark_ready(others)
    with pytest.raises(AssertionError, match="timed out"):
        kubernetes.kubectl(*wait.split(), "--timeout=1s")
    kubernetes.mark_ready(pods)
    assert "condition met" in kubernetes.kubectl(*wait.split(), "--timeout=60s")
