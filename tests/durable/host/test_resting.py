"""An idle host leaves out its ticks, and takes them up again for whatever needs them."""

import pytest

import paxos_ray
from paxos_ray.durable.runtime.service import HostService
from paxos_ray.embedding.hosts import EmbeddedHosts
from tests.support.soon import SOON_S, until


def hang(path):
    until(path.exists)


class Job:
    def nothing(self):
        pass

    def hang(self, path):
        hang(path)

    @paxos_ray.workflow
    async def hang_in_step(self, path):
        with pytest.raises(paxos_ray.TimedOut):
            await paxos_ray.step.options(timeout_s=0.5)(hang, path)
        return "timed out"


@pytest.fixture
def resting(tmp_path, monkeypatch):
    """Deploys a group, and returns an actor and its host when that rests. Its view of the slots
    does not end the rest. The island is embedded, since a test island times steps by itself."""
    services = []
    rest_until = HostService._rest_until

    async def note_rest(service, due):
        services.append(service)
        await rest_until(service, due)

    def deploy(**options):
        actor = island.actors("jobs", Job, **{"hosts": 1, "idle_s": 3_600, **options})["a"]
        if "turn_timeout_s" not in options:  # on a busy machine, any turn can exceed it
            actor.nothing()
        until(lambda: services and services[-1]._rest is not None)
        return actor, services[-1]

    monkeypatch.setattr(HostService, "_rest_until", note_rest)
    monkeypatch.setattr(EmbeddedHosts, "_refresh_hosts", lambda *_: None)
    island = paxos_ray.embed("resting", storage=tmp_path / "state")
    yield deploy
    (tmp_path / "end").touch()
    island.shutdown()


def test_a_turn_times_out(resting, tmp_path):
    actor, service = resting(turn_timeout_s=1)
    actor.hang.send(tmp_path / "end")  # a caller that waits would keep the host awake
    until(lambda: service.host.turns.abandoned)


def test_a_step_times_out(resting, tmp_path):
    actor, _ = resting()
    assert actor.hang_in_step.start(tmp_path / "end").result(SOON_S) == "timed out"


def test_an_idle_actor_is_evicted(resting):
    actor, service = resting(idle_s=0.2)
    actor.nothing()
    until(lambda: not any(slot.actors for slot in list(service.host.slots.values())))


def test_a_host_stops_with_its_client(resting):
    _, service = resting()
    service._client.close(paxos_ray.IslandShutDown("it has ended"))
    until(lambda: not service._has_joined)
