"""How a relay looks for unknown citizens, and what it does if Ray fails to find them."""

import asyncio
from typing import Any

import pytest

from paxos_ray.coordinator.relaying import discovery as discovery_module
from paxos_ray.coordinator.relaying.discovery import Discovery
from paxos_ray.wire.signing import NO_SECRET


def test_a_citizen_does_not_stay_unknown_after_a_failed_search(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the relay would leave pulses to other relays from then on."""

    def look_up(*_: object) -> Any:
        raise KeyError("surprise")

    monkeypatch.setattr(discovery_module, "look_up", look_up)

    async def run() -> None:
        known = Discovery("island", NO_SECRET, print, print)
        known.look_for("d")
        assert known.has_unknown("d")
        with pytest.raises(KeyError):
            await known._lookups["d"]
        assert not known.has_unknown("d")

    asyncio.run(run())


def test_only_the_last_searches_without_a_result_are_remembered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(discovery_module, "look_up", lambda *_: None)
    monkeypatch.setattr(discovery_module, "MAX_MISSING", 2)
    monkeypatch.setattr(discovery_module, "RETRY_DELAY_S", 0.0)

    async def run() -> None:
        known = Discovery("island", NO_SECRET, print, print)
        for id in "abac":
            known.look_for(id)
            assert await known._lookups[id] is None
        assert list(known._missing) == ["a", "c"]

    asyncio.run(run())
