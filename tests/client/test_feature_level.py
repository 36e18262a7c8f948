"""Whether values that need a newer island are sent, while it responds late, or not at all."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.client import feature_level
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import IslandShutDown, TimedOut, UpgradeNeeded

SOON_S = 30.0


class Client:
    """Returns one response after another: a level, or an error. Then it stays silent."""

    island = "rome"
    level = 1

    def __init__(self, *answers: Any) -> None:
        self.answers = list(answers)

    def check(self) -> None:
        if self.answers and isinstance(self.answers[0], IslandShutDown):
            raise self.answers[0]

    def locate(self, done: Any, failed: Any) -> None:
        answer = self.answers.pop(0) if self.answers else None
        if isinstance(answer, Exception):
            failed(answer)
        elif answer is not None:
            self.level = answer
            done("answer")


async def call_at_once(function: Callable[[], None]) -> None:
    function()


def asked(client: Any, coroutine: bool) -> None:
    if coroutine:
        asyncio.run(feature_level.require_async(client, 2))
    else:
        feature_level.require(client, 2)


@pytest.mark.parametrize("coroutine", [False, True])
def test_the_island_is_polled_until_it_responds(
    monkeypatch: pytest.MonkeyPatch, coroutine: bool
) -> None:
    client = Client(OSError("away"), 2)
    asked(client, coroutine)
    asked(client, coroutine)
    assert client.answers == []
    with pytest.raises(UpgradeNeeded, match="needs a newer paxos_ray"):
        asked(Client(1), coroutine)
    with pytest.raises(IslandShutDown):
        asked(Client(IslandShutDown("gone")), coroutine)
    monkeypatch.setattr(feature_level, "ANSWER_TIMEOUT_S", 0.05)
    # Without a thread, the first answer comes before the time can be up.
    monkeypatch.setattr(feature_level, "in_thread", call_at_once)
    with pytest.raises(TimedOut, match=r"'rome' did not report in time .*: away"):
        asked(Client(OSError("away")), coroutine)


@pytest.mark.parametrize("limit_s", [0, 0.01])
def test_a_thread_waits_no_longer_than_its_call_may(
    limit_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(TimedOut, match=r"the call was not made$"):
        feature_level.require(Client(), 2, limit_s)
    monkeypatch.setattr(feature_level, "MAX_LOOP_BLOCK_S", SOON_S)
    feature_level.require(Client(2), 2, limit_s)


def test_an_event_loop_is_blocked_only_for_a_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask(client: Any) -> None:
        feature_level.require(client, 2, is_brief=True)

    with pytest.raises(TimedOut, match=r"`await method\.submit\(…\)` waits for this check"):
        asyncio.run(ask(Client()))
    monkeypatch.setattr(feature_level, "MAX_LOOP_BLOCK_S", SOON_S)
    asyncio.run(ask(Client(2)))


def test_a_level_that_does_not_rise_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feature_level, "ANSWER_TIMEOUT_S", 0.05)
    with pytest.raises(TimedOut, match=r"'rome' .* old release, .* free disk space"):
        feature_level.await_served(Client(), Deadline(0.0))
