"""A coordinator transfers the state to a new citizen, without Ray."""

from typing import Any

import pytest

from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from tests.support import fake_cluster
from tests.support.fake_cluster import FakeCluster, Snapshots


class Slow(Snapshots):
    """Snapshots that are not ready when they are first requested."""

    def __init__(self) -> None:
        super().__init__()
        self.copied: list[int | None] = []
        self.newcomer: Member | None = None
        self._soon = [7, 8]

    def fetch(self, number: int) -> Any:
        assert self.newcomer is not None
        self.copied.append(self.newcomer.snapshot_bytes)
        return self._soon.pop(0) if self._soon else super().fetch(number)


def test_the_progress_of_a_snapshot_is_known_while_it_is_made(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slow = Slow()

    async def play() -> None:
        cluster = FakeCluster()
        await cluster.open()
        router = await cluster.enter()
        for id in cluster.actors:
            cluster.actors[id].citizen.snapshots.sender = slow  # type: ignore[assignment]
        introduce = cluster.introduce

        def newcomer(router: Router, id: str) -> None:
            introduce(router, id)
            slow.newcomer = router.members[id]

        monkeypatch.setattr(cluster, "introduce", newcomer)
        await cluster.arrive(router, "d")
        cluster.close()

    with fake_cluster.simulated_loop(monkeypatch) as loop:
        loop.run_until_complete(play())
    assert slow.copied == [0, 7, 8]
    assert slow.newcomer is not None and slow.newcomer.snapshot_bytes is None
