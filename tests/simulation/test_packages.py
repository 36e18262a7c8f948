"""Each package of the simulator imports only those below it."""

from __future__ import annotations

import pytest

from tests.test_layers import ROOT, imported, module_of

PACKAGES = ("histories", "world", "schedules", "workloads", "scenario")
"""From the lowest up. The modules beside them may import all."""


@pytest.mark.parametrize("package", PACKAGES)
def test_a_package_imports_only_lower_ones(package: str) -> None:
    allowed = PACKAGES[: PACKAGES.index(package) + 1]
    paths = sorted((ROOT / "paxos_ray" / "simulation" / package).rglob("*.py"))
    assert paths
    upward = [
        f"{path.name}:{line} imports {name}"
        for path in paths
        for line, name in imported(path.read_text(), *module_of(path))
        if name.startswith("paxos_ray.simulation") and [*name.split("."), ""][2] not in allowed
    ]
    assert upward == []
