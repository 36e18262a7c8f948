"""`paxos-ray quota`, with an island that returns canned responses."""

import json
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import islands
from tests.cli.statuses import HEALTHY

FULL = replace(HEALTHY, state_bytes=2500, object_bytes={"[b]": 2500}, quota_bytes=2000, full=True)


@pytest.fixture(autouse=True)
def limits(monkeypatch: pytest.MonkeyPatch) -> list[int | None]:
    limits: list[int | None] = []
    fake = SimpleNamespace(status=lambda **_: FULL, set_quota=lambda n, **_: limits.append(n))
    monkeypatch.setattr(cluster, "running", nullcontext)
    monkeypatch.setattr(secret, "attach", lambda _: fake)
    monkeypatch.setattr(islands, "_with_needed_upgrade", lambda _, status: status)
    return limits


def test_sizes_have_units(program: Any, limits: list[int | None]) -> None:
    sizes = "12", "1.5GB", "2 MiB", "none", "0", "much", ""
    assert [program("quota", "shop", size).code for size in sizes] == [0, 0, 0, 0, 2, 2, 2]
    assert limits == [12, 1_500_000_000, 2 << 20, None]


@pytest.mark.parametrize("command", ["quota", "status"])
def test_the_sizes_are_shown(program: Any, command: str) -> None:
    shown = program(command, "shop").out
    assert "state 2.5 kB, quota 2.0 kB, full" in shown and "[b]" in shown
    assert json.loads(program(command, "shop", "--json").out)["object_bytes"] == {"[b]": 2500}
