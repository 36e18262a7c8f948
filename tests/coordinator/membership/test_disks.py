"""New citizens go only to nodes whose disks can hold the state."""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import ray

from paxos_ray import ClusterTooSmall, SharedDisk, launch
from paxos_ray.coordinator.membership import disks
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.storage.disk_space import RESERVE_BYTES, DiskState
from paxos_ray.wire.reports import IslandReport, Node
from paxos_ray.wire.settings import Settings, TargetSize
from tests.coordinator.fake_citizens import Silent
from tests.coordinator.reports import report

GB = 10**9
SETTINGS = Settings(storage="/data")
NODES = [Node(id, id, "", 1.0) for id in ("small", "large")]


def stored(files: int = 10 * GB, state: int | None = 8 * GB) -> IslandReport:
    given = report(storage_bytes=files, state_bytes=state, object_bytes={})
    return replace(given, progress=replace(given.progress, settings=SETTINGS))


@pytest.fixture
def room(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """The free space on each node that responds."""
    free = {"small": 9 * GB, "large": 25 * GB}
    monkeypatch.setattr(disks, "room_on", lambda ids, _: {n: free[n] for n in ids if n in free})

    async def read_disk(node: str, *_: object) -> DiskState:
        return DiskState(100 * GB, free[node] + RESERVE_BYTES)

    monkeypatch.setattr(disks, "read_disk", read_disk)
    monkeypatch.setattr(disks, "living_nodes", lambda: NODES)
    context = SimpleNamespace(get_node_id=lambda: "small")
    monkeypatch.setattr(ray, "get_runtime_context", lambda: context)
    return free


class Scene:
    """A coordinator that would rather place a citizen on the small node."""

    def __init__(self) -> None:
        self.router = Router("island", SETTINGS)
        self.membership = Membership(self.router, TargetSize(1, 3))
        self.membership.nodes.update(NODES)
        self.membership.on_report(stored())
        self.membership.joining.launch = self._launch  # type: ignore[method-assign]
        self.launched: list[str | None] = []

    async def _launch(self, node: str | None) -> bool:
        id = f"c{len(self.launched)}"
        self.launched.append(node)
        self.router.members[id] = Member(id, Silent())
        self.router.members[id].node = node or ""
        self.membership.joining.pending[id] = "installs the state"
        return True


@pytest.mark.parametrize(
    ("files", "state", "needed"),
    [(10 * GB, 8 * GB, 10 * GB), (10 * GB, 2 * GB, 3 * GB), (GB, None, GB), (GB, 10**6, 0)],
)
def test_the_required_space(files: int, state: int | None, needed: int) -> None:
    assert disks.needed_bytes(stored(files, state)) == needed


def test_citizens_are_launched_only_while_a_disk_has_space(
    room: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        scene = Scene()
        await scene.membership._launch(3)
        await scene.membership._launch(1)
        assert scene.launched == ["large", "large"]
        assert "it needs 10.0 GB in /data" in scene.membership.describe()[-1]
        assert [event.kind for event in scene.router.events.known.events] == ["join_failed"]
        room["small"] = 10 * GB
        monkeypatch.setattr(disks, "RECHECK_INTERVAL_S", -1.0)
        await scene.membership._launch(1)
        assert scene.launched == ["large", "large", "small"]
        assert "no disk" not in " ".join(scene.membership.describe())

    asyncio.run(run())


def test_the_reported_space_excludes_what_joining_citizens_need(room: dict[str, int]) -> None:
    checked = disks.Disks("/data", lambda: 0.0)
    checked.on_report(stored())
    assert not asyncio.run(checked.has_room("large", joining=2))
    assert "no node has more than 5.0 GB" in checked.describe()


def test_a_node_that_does_not_respond_is_tried(room: dict[str, int]) -> None:
    async def run() -> None:
        scene = Scene()
        await scene.membership._launch(1)
        assert scene.launched == ["small"]

    del room["small"]
    asyncio.run(run())


def test_a_small_disk_attracts_no_citizen(room: dict[str, int]) -> None:
    """Its successor would be placed next to it, and would have to move, too."""

    async def run() -> None:
        scene = Scene()
        membership = scene.membership
        for id in "ab":
            scene.router.members[id] = Member(id, Silent())
            scene.router.members[id].node = "large"
        membership._moving = membership._next_to_move(["a", "b"])
        assert membership._moving == "b"
        await membership._launch(1)
        assert not scene.launched and not membership._moving
        assert membership._next_to_move(["a", "b"]) is None

    asyncio.run(run())


def test_growth_is_rejected_if_the_disks_have_no_space(room: dict[str, int]) -> None:
    disks.check_disks(stored(), 5)
    with pytest.raises(ClusterTooSmall, match=r"3 new citizens: each needs 10\.0 GB.*25\.0 GB on"):
        disks.check_disks(stored(), 6)
    del room["small"]
    disks.check_disks(stored(), 6)


@pytest.mark.slow
def test_scale_and_renew_ask_the_real_disks(
    cluster: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.warns(SharedDisk):
        island = launch(name, storage=tmp_path)
    node: Any = island.status().citizens[0].node_id
    assert disks.room_on([node], str(tmp_path / "not" / "made"))[node] > 0
    monkeypatch.setattr(disks, "needed_bytes", lambda _: 10**18)
    for grow in (lambda: island.scale(4), island.renew):
        with pytest.raises(ClusterTooSmall, match="not enough disk space for 1 new citizen:"):
            grow()
    assert island.status().population == 3
    monkeypatch.setattr(disks, "needed_bytes", lambda _: 1)
    assert len(island.scale(4).citizens) == 4
    island.shutdown()


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_a_node_reports_its_disk(tmp_path: Path) -> None:
    node = ray.get_runtime_context().get_node_id()
    state = asyncio.run(disks.read_disk(node, str(tmp_path), with_margin=False))
    assert state.total_bytes == shutil.disk_usage(tmp_path).total
