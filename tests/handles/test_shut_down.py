"""A stream cannot start on an island that was shut down. One that has started just ends."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray import IslandShutDown, testing
from paxos_ray.testing import LocalIsland

SOON_S = 30.0

OPENINGS: dict[str, Callable[[LocalIsland], Any]] = {
    "watch": lambda island: island.map("m").watch(),
    "watch after": lambda island: island.map("m").watch(after=island.government().position),
    "log": lambda island: island.log(),
    "observe": lambda island: island.election("e").observe(),
    "local_copy": lambda island: island.map("m").local_copy(),
    "local answer": lambda island: island.map("m").count.local_copy(),
}


@pytest.mark.parametrize("in_a_loop", [False, True])
@pytest.mark.parametrize("opening", OPENINGS)
def test_no_stream_starts_after_the_shutdown(opening: str, in_a_loop: bool) -> None:
    with testing.island() as island:
        island.map("m").put("a", 1)

    async def open_in_a_loop() -> None:
        OPENINGS[opening](island)

    with pytest.raises(IslandShutDown):
        asyncio.run(open_in_a_loop()) if in_a_loop else OPENINGS[opening](island)


def test_a_watch_that_is_first_read_after_the_shutdown() -> None:
    """In an event loop, a watch asks the island only when it is read."""

    async def read() -> None:
        with testing.island() as island:
            island.map("m").put("a", 1)
            watch = island.map("m").watch(timeout_s=SOON_S)
            island.map("m").put("a", 2)
        await watch.anext()

    with pytest.raises(IslandShutDown):
        asyncio.run(read())


def test_a_watch_that_has_started_ends() -> None:
    with testing.island() as island:
        watch = island.map("m").watch(timeout_s=SOON_S)
    assert list(watch) == []
