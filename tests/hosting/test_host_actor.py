"""The end of a host's process."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray import IslandShutDown, UnknownObject
from paxos_ray.hosting import host_actor


@pytest.mark.parametrize("error", [None, IslandShutDown("ended"), UnknownObject("retired")])
def test_a_host_that_is_not_needed_exits_without_an_error(
    error: Exception | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_actor, "os", Mock())  # it would end this process
    host = object.__new__(host_actor.HostActor)
    host._service = Mock(run=AsyncMock(side_effect=error))
    asyncio.run(host._serve(Mock()))
