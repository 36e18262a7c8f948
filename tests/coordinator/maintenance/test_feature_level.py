"""The feature level of an island on Ray."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from ray.exceptions import ActorUnavailableError

from paxos_ray import NoQuorum, Overloaded, TimedOut, UpgradeNeeded, launch
from paxos_ray.client.feature_level import require
from paxos_ray.coordinator.maintenance import feature_level
from paxos_ray.machines.level import FIRST, LEVEL
from paxos_ray.wire import messages


@pytest.mark.slow
def test_a_new_island_has_the_newest_level_from_its_first_response_on(name: str) -> None:
    island = launch(name, citizens=3)
    client = island._client
    island.counter("sold").increment(1)
    assert client.level == LEVEL
    client.level = FIRST  # as for a client that has heard nothing yet
    require(client, LEVEL)
    with pytest.raises(UpgradeNeeded, match="this call needs a newer paxos_ray"):
        require(client, LEVEL + 1)


@pytest.mark.parametrize(
    "error",
    [TimedOut("late"), NoQuorum("starting"), Overloaded("full"), ActorUnavailableError("", None)],
    ids=lambda error: type(error).__name__,
)
def test_a_leader_that_cannot_respond_yet_causes_no_warning(
    error: Exception, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feature_level, "_RETRY_DELAY_S", 0)
    router = Mock(ask=AsyncMock(side_effect=error))
    asyncio.run(feature_level._call_leader(router, messages.READ, b""))
    assert not caplog.records
