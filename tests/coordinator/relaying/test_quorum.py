"""When the loss of the majority is reported, and how callers that wait learn of it."""

import asyncio
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import Citizen, Government, NoQuorum, Position, TimedOut
from paxos_ray.client.response import Response
from paxos_ray.coordinator.relaying.quorum import GRACE_S, Quorum, lack_of_room
from paxos_ray.wire.settings import Settings
from tests.support.soon import SOON_S, until


def government(*ids: str) -> Government:
    quorum = len(ids) // 2 + 1
    return Government(
        position=Position(len(ids), 0),
        majority=ids[:quorum],
        minority=ids[quorum:],
        acclimated=ids,
        arrived={id: Position(number, 0) for number, id in enumerate(ids, start=1)},
        citizens={
            id: Citizen(id=id, properties={"node": f"{id}-0123456789"}, cookie=id) for id in ids
        },
    )


def members(**states: str) -> Any:
    """Return members in the given states, such as `a="dead"`."""
    return {
        id: SimpleNamespace(
            able=state in ("there", "full"),
            is_declared_dead=state == "dead",
            disk_full=state == "full",
            node="",
        )
        for id, state in states.items()
    }


def test_a_brief_loss_of_the_majority_is_not_reported() -> None:
    quorum, three = Quorum("shop", Settings()), government("a", "b", "c")
    gone = members(a="there", b="dead", c="silent")
    assert quorum.check(three, gone, 10.0) is None
    assert quorum.check(three, gone, 10.0 + GRACE_S / 2) is None
    assert quorum.check(three, members(a="there", b="there", c="dead"), 11.5) is None
    assert quorum.check(three, gone, 11.6) is None
    assert quorum.check(three, gone, 11.6 + GRACE_S) is not None


def test_the_report_names_the_missing_citizens_and_their_states() -> None:
    quorum, three = Quorum("shop", Settings()), government("a", "b", "c")
    gone = members(a="dead", b="silent")
    quorum.check(three, gone, 0.0)
    message = str(quorum.check(three, gone, GRACE_S))
    assert "3 of the 3 citizens that vote are missing" in message
    assert "a on node a-012345 is dead" in message
    assert "b on node b-012345 does not answer" in message


def test_without_a_government_no_majority_is_missing() -> None:
    quorum = Quorum("shop", Settings())
    assert quorum.check(None, {}, 0.0) is None
    assert quorum.check(None, {}, 100.0) is None


def test_a_waiting_thread_is_interrupted_and_may_wait_again() -> None:
    response: Response[int] = Response()
    errors: list[Exception] = []

    def wait() -> None:
        try:
            response.result(SOON_S)
        except TimedOut as why:
            errors.append(why)

    waiting = threading.Thread(target=wait)
    waiting.start()
    until(lambda: response.is_awaited)  # only current waiters are interrupted
    response.interrupt(NoQuorum("two are missing"))
    waiting.join(SOON_S)
    assert isinstance(errors[0], NoQuorum)
    assert not response.done()
    with pytest.raises(TimedOut, match="no result within"):
        response.result(0.01)
    response.set_result(5)
    assert response.result(SOON_S) == 5


def test_a_waiting_coroutine_is_interrupted_and_may_wait_again() -> None:
    response: Response[int] = Response()

    async def wait() -> int:
        asyncio.get_running_loop().call_soon(response.interrupt, NoQuorum("two are missing"))
        with pytest.raises(NoQuorum):
            await response
        asyncio.get_running_loop().call_soon(response.set_result, 6)
        return await response

    assert asyncio.run(wait()) == 6


def test_writes_wait_for_space_only_if_they_would_cost_the_majority() -> None:
    three = government("a", "b", "c")
    assert not lack_of_room(three, members(a="full", b="there", c="there", d="full"))
    assert not lack_of_room(three, members(a="there", b="dead", c="dead"))
    assert lack_of_room(three, members(a="there", b="full", c="dead"))
    why = lack_of_room(three, members(a="there", b="full", c="full"))
    assert why.endswith("disk space for b on node b-012345, c on node c-012345")
    restarted = members(a="there", b="full", c="full")
    restarted["c"].node = "new-0123456789"
    assert lack_of_room(three, restarted).endswith("c on node new-0123")
