"""A released island's rate limiters keep their grants and wait queues, and count its downtime.
`quotas.py` wrote the files."""

from __future__ import annotations

import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Island
from tests.released.quotas import PERIOD_S, RATE, WAITING, WRITTEN
from tests.support.soon import SOON_S, until

ISLANDS = sorted(Path(__file__).parent.glob("*/quotas/*.tar.xz"))
HOUR_S = 3_600


@pytest.fixture(params=ISLANDS, ids=lambda path: f"{path.parts[-3]}-{path.name.split('.')[0]}")
def embed_after(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., Island]]:
    """Starts the released island, or restores it from a `source`, as if it had been down."""
    with tarfile.open(request.param) as tar:
        tar.extractall(tmp_path)

    def embed(downtime_s: float, source: str | None = None) -> Island:
        real_time_ns = time.time_ns
        offset_ns = int((WRITTEN.timestamp() + downtime_s) * 1e9) - real_time_ns()
        monkeypatch.setattr(time, "time_ns", lambda: real_time_ns() + offset_ns)
        options: dict[str, Any] = {"storage": tmp_path / "state", "archive": tmp_path / "archive"}
        if source is not None:
            options = {
                "storage": tmp_path / "copy",
                "from_backup": tmp_path / source,
                "hold": False,
            }
        island = paxos_ray.embed("shop", **options)
        stack.callback(island.shutdown)
        return island

    with ExitStack() as stack:
        yield embed


def waiting(tokens: paxos_ray.RateLimiter) -> list[tuple[str, int]]:
    return [(key, amount) for _, key, amount, _ in tokens.waiters()]


def test_grants_still_count_and_requests_still_wait(embed_after: Callable[..., Island]) -> None:
    island = embed_after(HOUR_S)
    tokens = island.rate_limiter("tokens", RATE, period_s=PERIOD_S)
    assert island.rate_limiter("resized").limit() == (5, 60)
    assert tokens.usage() == [("", 3, 0), ("ann", 10, 12), ("bob", 8, 3)]
    assert waiting(tokens) == WAITING

    tokens.acquire(7, timeout_s=SOON_S)
    with pytest.raises(paxos_ray.TimedOut) as refused:
        tokens.acquire(timeout_s=0)
    assert refused.value.retry_after_s == pytest.approx(PERIOD_S - HOUR_S, abs=HOUR_S / 2)

    tokens.resize(17, PERIOD_S)
    assert waiting(tokens) == [("ann", 5)]


def test_a_period_ends_during_the_downtime(embed_after: Callable[..., Island]) -> None:
    tokens = embed_after(PERIOD_S + HOUR_S).rate_limiter("tokens")
    until(lambda: tokens.usage() == [("ann", 7, 5), ("bob", 3, 0)], tokens.usage)


@pytest.mark.parametrize("source", ["archive", "backup"])
def test_a_restored_island_counts_the_grants(
    embed_after: Callable[..., Island], source: str
) -> None:
    island = embed_after(HOUR_S, source)
    # The client's session does not survive a restore.
    assert island.rate_limiter("tokens").usage() == [("", 3, 0), ("ann", 10, 0), ("bob", 8, 0)]
