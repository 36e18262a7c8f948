"""Waiting for the processes of killed actors."""

import socket

import pytest
import ray

from paxos_ray.transport import killed_actors
from paxos_ray.transport.killed_actors import await_exit
from paxos_ray.transport.ray_internals import own_address
from tests.support.soon import SOON_S

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


def start_actor(**options):
    class Actor:
        def address(self):
            return own_address()

    return ray.remote(num_cpus=0, **options)(Actor).remote()


def test_it_returns_when_the_process_has_exited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(killed_actors, "EXIT_TIMEOUT_S", SOON_S)
    actor, unplaced = start_actor(), start_actor(resources={"nowhere": 1})
    address = ray.get(actor.address.remote(), timeout=SOON_S)
    ray.kill(unplaced)
    ray.kill(actor)
    await_exit([unplaced, actor])
    with pytest.raises(ConnectionError):
        socket.create_connection(address).close()


def test_it_gives_up_on_a_process_that_keeps_running(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(killed_actors, "EXIT_TIMEOUT_S", 0.1)
    actor = start_actor()
    address = ray.get(actor.address.remote(), timeout=SOON_S)
    await_exit([actor])
    assert ray.get(actor.address.remote(), timeout=SOON_S) == address
