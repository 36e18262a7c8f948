"""An island whose object moves to separate processes, without Ray."""

from collections.abc import Sequence
from typing import Any

import pytest

from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.position import Position
from paxos_ray.machines.classes import checkpoints
from paxos_ray.machines.operations import Operation, encode_batch, encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import RAISED, RESULT, Reply, decode_replies
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.wire import messages
from paxos_ray.wire.codec import unseal
from tests.machines.shop import deployment
from tests.machines.users import Inventory
from tests.support import fake_cluster
from tests.support.fake_cluster import FakeCluster
from tests.support.soon import attempts

pytestmark = pytest.mark.slow


class Client:
    """A client with one session."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._session: Position | None = None
        self._next = 1

    async def send(self, operations: Sequence[Operation]) -> list[Reply]:
        if self._session is None:
            opened = unseal(await self._router.ask(messages.WRITE, encode_open(10**9)))
            self._session = opened.position
        first, self._next = self._next, self._next + len(operations)
        body = encode_batch(self._session, first, first - 1, list(operations))
        answer = unseal(await self._router.ask(messages.WRITE, body))
        return decode_replies(answer.replies)


def call(method: str, *arguments: Any) -> Operation:
    return ("x", method, (pack((arguments, {})),))


def test_an_island_keeps_working_while_its_object_moves_to_separate_processes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(checkpoints, "OWN_PROCESS_BYTES", 10_000)

    async def play() -> None:
        stage = FakeCluster()
        await stage.open()
        router = await stage.enter()
        client = Client(router)
        await client.send([deployment(Inventory, "a", each=1)])
        await client.send([call("fill", 5_000)])
        for _ in attempts():  # processes start in real time, not in simulated time
            if all(
                "x" in replica.objects() and replica.deployed("x").process  # one may be late
                for replica in replicas(stage)
            ):
                break
            replies = await client.send([call("add", "a"), call("reserve", "a", 10**6)])
            assert [reply.status for reply in replies] == [RESULT, RAISED]
        await stage.arrive(router, "d")
        replies = await client.send([call("reserve", "a", 10**6)] * 5 + [call("add", "a")])
        assert [reply.status for reply in replies] == [RAISED] * 5 + [RESULT]
        await fake_cluster.longest_write(router, 5.0)
        *_, newcomer = replicas(stage)
        assert newcomer.deployed("x").process is not None
        assert newcomer.ask("x", "left", (pack((("a",), {})),)).status is RESULT
        assert len({replica.deployed("x").digest() for replica in replicas(stage)}) == 1
        stage.close()

    with fake_cluster.simulated_loop(monkeypatch) as loop:
        loop.run_until_complete(play())


def replicas(stage: FakeCluster) -> list[Replica]:
    return [actor.citizen.state.applied_log.replica for actor in stage.actors.values()]
