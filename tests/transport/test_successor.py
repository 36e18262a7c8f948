"""Which coordinator a client uses after its own has stopped permanently."""

from typing import Any

import pytest
import ray
from ray.exceptions import RpcError

from paxos_ray.transport.lookup import successor
from paxos_ray.wire.settings import COORDINATOR, RECOVERY


class Handle:
    """The part of an actor's handle that `successor` needs."""

    def __init__(self, id: bytes) -> None:
        self._actor_id = id


OLD, NEW = Handle(b"old"), Handle(b"new")


@pytest.fixture(autouse=True)
def connected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ray, "is_initialized", lambda: True)


@pytest.mark.parametrize(
    ("named", "found"),
    [
        ({}, None),
        ({RECOVERY: Handle(b"r")}, OLD),
        ({RECOVERY: Handle(b"r"), COORDINATOR: NEW}, NEW),
        ({COORDINATOR: NEW}, NEW),
        # Two calls failed at the same time, and one has already switched to this coordinator.
        ({COORDINATOR: Handle(b"old")}, OLD),
    ],
    ids=["shut down", "being recovered", "about to be there", "recovered", "turned to already"],
)
def test_the_successor_is_found_by_the_names_that_ray_knows(
    named: dict[str, Handle], found: Handle | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    def get_actor(name: str, **_: Any) -> Handle:
        if name not in named:
            raise ValueError(name)
        return named[name]

    monkeypatch.setattr(ray, "get_actor", get_actor)
    assert successor("rome", OLD) is found


@pytest.mark.parametrize("away", [RpcError("away"), OSError("away"), RuntimeError("away")])
def test_the_coordinator_stays_the_same_while_ray_does_not_respond(
    away: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    def get_actor(name: str, **_: Any) -> Handle:
        if name == RECOVERY:
            raise ValueError(name)
        raise away

    monkeypatch.setattr(ray, "get_actor", get_actor)
    assert successor("rome", OLD) is OLD


def test_looking_for_a_successor_does_not_start_ray(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "get_actor", lambda name, **_: asked.append(name))
    assert successor("rome", OLD) is OLD
    assert not asked
