"""An idle deputy's knowledge of its island, and its placement."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import RayError

from paxos_ray.coordinator.deputies import Deputies
from paxos_ray.coordinator.deputy import Deputy, appoint
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.transport.rpc import ANSWER
from paxos_ray.wire.codec import seal
from paxos_ray.wire.reports import Node
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import DEPUTY, Settings, TargetSize
from tests.coordinator.fake_citizens import Silent
from tests.support.soon import until_async
from tests.transport.ports import port


@pytest.fixture(autouse=True)
def node(monkeypatch: pytest.MonkeyPatch) -> None:
    here = SimpleNamespace(get_node_id=lambda: "here")
    monkeypatch.setattr("ray.get_runtime_context", lambda: here)
    monkeypatch.setattr("ray.is_initialized", lambda: True)


class Actor:
    """A citizen's handle. The test decides when its calls complete."""

    def __init__(self) -> None:
        self.probe = self
        self.introduce = SimpleNamespace(remote=self._introduce)
        self.calls: list[asyncio.Future[None]] = []

    async def _introduce(self, _: bytes) -> bytes:
        return seal(SimpleNamespace(ray_address=None))

    def remote(self) -> asyncio.Future[None]:
        self.calls.append(asyncio.get_running_loop().create_future())
        return self.calls[-1]


def citizens_of(*actors: Actor) -> tuple[tuple[str, Any], ...]:
    return tuple((f"citizen {number}", actor) for number, actor in enumerate(actors))


async def known(deputy: Deputy) -> tuple[str, ...]:
    return (await deputy.known(ReportDeputy().plain()))[ANSWER].citizens


async def all_that_is_ready() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def test_a_deputy_calls_each_citizen_once_and_forgets_removed_ones() -> None:
    async def play() -> None:
        deputy, one, other = Deputy("shop", "republic", Settings(5, 3)), Actor(), Actor()
        informing = asyncio.ensure_future(deputy.know(citizens_of(one, other)))
        await all_that_is_ready()
        other.calls[0].set_result(None)
        await all_that_is_ready()
        assert await known(deputy) == ("citizen 1",), "the first has not answered yet"
        one.calls[0].set_exception(RayError("away"))
        await informing
        assert set(await known(deputy)) == {"citizen 0", "citizen 1"}, "Ray said where it was"
        await deputy.know(citizens_of(one))
        assert await known(deputy) == ("citizen 0",)
        assert len(one.calls) == 1, "once is enough"

    asyncio.run(play())


def test_a_deputy_switches_to_the_new_actor_of_a_restarted_voter() -> None:
    async def play() -> None:
        deputy = Deputy("shop", "republic", Settings(5, 3))
        for actor in (Actor(), Actor()):
            informing = asyncio.ensure_future(deputy.know(citizens_of(actor)))
            await all_that_is_ready()
            actor.calls[0].set_result(None)
            await informing
            assert deputy._citizens == {"citizen 0": actor}

    asyncio.run(play())


def test_a_citizen_that_hangs_is_called_once() -> None:
    """More calls would remain pending as long as the first."""

    async def play() -> None:
        deputy, one = Deputy("shop", "republic", Settings(5, 3)), Actor()
        informing = [asyncio.ensure_future(deputy.know(citizens_of(one))) for _ in range(3)]
        await all_that_is_ready()
        assert len(one.calls) == 1
        one.calls[0].set_result(None)
        await asyncio.gather(*informing)
        assert await known(deputy) == ("citizen 0",)

    asyncio.run(play())


@pytest.mark.parametrize(("others", "ended"), [(["there"], True), ([], False)])
def test_a_deputy_on_the_coordinators_node_is_replaced_if_there_is_another_node(
    others: list[str], ended: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    killed: list[Any] = []
    monkeypatch.setattr("ray.kill", killed.append)

    async def play() -> None:
        router, informed = Router("shop", Settings()), asyncio.Event()

        async def know(_: object) -> object:
            informed.set()
            return "here", set()

        deputy: Any = SimpleNamespace(know=SimpleNamespace(remote=know), actor="the deputy")
        membership = Membership(router, TargetSize(1, 3))
        membership.nodes.update([Node(id, "", "", 1.0) for id in ("here", *others)])
        informing = asyncio.ensure_future(
            Deputies(router, membership, appoint)._inform(DEPUTY, deputy)
        )
        await informed.wait()
        await until_async(lambda: informing.done() is ended)
        assert killed == ["the deputy"] * ended
        informing.cancel()
        router.close()

    asyncio.run(play())


@pytest.mark.parametrize(
    ("is_listed", "is_running", "is_draining", "is_replaced"),
    [
        (False, True, False, False),
        (True, True, False, True),
        (False, False, False, True),
        (False, True, True, True),
    ],
)
def test_a_deputy_stays_for_a_client_that_could_not_find_another(
    is_listed: bool,
    is_running: bool,
    is_draining: bool,
    is_replaced: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def play() -> None:
        router = Router("shop", Settings())
        membership = Membership(router, TargetSize(1, 3))
        membership.nodes.update(
            [Node("here", "", "", 1.0, is_draining), Node("other", "", "", 1.0)]
        )
        deputy: Any = object()
        with port(silent=not is_running) as machine:
            ip, number = machine.address
            record = {"NodeManagerAddress": ip, "NodeManagerPort": number, "Alive": is_listed}
            monkeypatch.setattr("ray.nodes", lambda: [record])
            deputies = Deputies(router, membership, appoint)
            assert await deputies.on_answer(DEPUTY, deputy, "here", {ip}) is is_replaced
        router.close()

    asyncio.run(play())


def test_a_deputy_suspects_the_citizens_whose_nodes_are_cut_off() -> None:
    async def play() -> None:
        deputy, router = Deputy("shop", "republic", Settings()), Router("shop", Settings())
        with port() as near, port(silent=True) as far:
            deputy._ports = {"near": near, "far": far}
            router.members.update({id: Member(id, Silent()) for id in ("near", "far", "unknown")})
            await deputy._check_nodes(router)
        assert [id for id, member in router.members.items() if not member.able] == ["far"]
        router.close()

    asyncio.run(play())
