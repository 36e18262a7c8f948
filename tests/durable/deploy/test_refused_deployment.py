"""A group whose first deployment no host could start."""

import pytest

import paxos_ray
from paxos_ray import InvalidClass, TimedOut, testing
from paxos_ray.testing.local.service import LocalService
from tests.support.soon import SOON_S, until


class Till:
    total = 0

    def add(self, cents):
        self.total += cents
        return self.total

    @paxos_ray.workflow
    async def close(self):
        return self.total


@pytest.fixture
def missing(monkeypatch):
    """Hosts cannot start while this list has a library."""
    libraries = ["torch"]
    run = LocalService.run

    async def run_or_refuse(self, *arguments):
        if libraries:
            raise InvalidClass("no torch")
        await run(self, *arguments)

    monkeypatch.setattr(LocalService, "run", run_or_refuse)
    return libraries


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


def test_calls_raise_until_a_host_has_started(island, missing):
    with pytest.raises(InvalidClass, match="no torch"):
        island.actors("tills", Till)
    till = island.actors("tills")[1]
    call = till.add.remote(1)
    till.add.send(10)
    with pytest.raises(InvalidClass, match=r"'tills' have never served.*no torch"):
        call.result(SOON_S)
    with pytest.raises(InvalidClass, match="no torch"):
        till.close(timeout_s=SOON_S)
    with pytest.raises(InvalidClass, match=r"no torch$"):  # there is no previous version
        island.actors("tills", Till, attempts=3)

    missing.clear()
    island.actors("tills", Till)
    assert till.add(100) == 110, "the message was kept, and the call is never made"


def test_the_same_deployment_gets_another_attempt(island, missing, monkeypatch):
    with pytest.raises(InvalidClass):
        island.actors("tills", Till, hosts=1)
    serve = island._hosts._serve

    async def back_off(client, name, id):
        """As the coordinator does for a version that has failed."""
        if island._hosts._groups()[name]["version"] > 1:
            await serve(client, name, id)

    monkeypatch.setattr(island._hosts, "_serve", back_off)
    until(lambda: all(task.done() for task in island._hosts._tasks.copy().values()))
    missing.clear()
    assert island.actors("tills", Till, hosts=1, timeout_s=SOON_S)[1].add(1) == 1


def test_calls_of_a_group_that_has_served_still_wait(island, missing):
    missing.clear()
    tills = island.actors("tills", Till)
    missing.append("torch")
    island._hosts.kill()
    until(lambda: tills.status().error)
    call = tills[1].add.remote(1)
    with pytest.raises(TimedOut):
        call.result(0.3)
    missing.clear()
    assert call.result(SOON_S) == 1
