"""The events of failures and governments, and the pauses that they state, in simulated time."""

import asyncio
import itertools
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from paxos_ray import IslandEvent, NoQuorum
from paxos_ray.coordinator.relaying.event_log import EventLog
from paxos_ray.coordinator.relaying.leader_queue import LeaderQueue, ResultCallback
from paxos_ray.coordinator.relaying.narrator import Narrator
from paxos_ray.wire import messages
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.events import NOTHING_LOST
from paxos_ray.wire.messages import CallResult
from paxos_ray.wire.settings import Settings
from tests.core.harness import government
from tests.support.fake_cluster import SimulatedLoop

FIRST = government("ab", "c")
SECOND = government("bc", "a", number=FIRST.number + 1)


class Scene:
    def __init__(self, settings: Settings) -> None:
        self.queue, self.log = LeaderQueue(), EventLog("shop", settings, {})
        self.narrator = Narrator(self.log, settings, self.queue)

    def write(self) -> None:
        self.queue.add(messages.WRITE, b"", ResultCallback(lambda *_: None))

    def answer(self) -> None:
        calls = unseal(self.queue.take("b"))
        self.queue.take_results([CallResult(call[0], "done", b"") for call in calls], "b")

    async def told(self) -> dict[str, IslandEvent]:
        """The last event of each kind."""
        self.narrator.sweep()
        await asyncio.sleep(0)
        return {event.kind: event for event in self.log.known.since(("", 0))}


def play(test: Callable[[Scene], Coroutine[Any, Any, None]], **settings: Any) -> None:
    async def main() -> None:
        await test(Scene(Settings(**settings)))

    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        runner.run(main())


def test_a_failover_under_load() -> None:
    async def test(scene: Scene) -> None:
        narrator = scene.narrator
        narrator.on_government(FIRST)
        scene.write()
        await asyncio.sleep(0.01)
        narrator.on_silent("a", "its connection was closed")
        await asyncio.sleep(0.03)
        narrator.on_government(SECOND)
        assert "pause" not in await scene.told(), "the write still waits"
        await asyncio.sleep(0.001)
        scene.answer()
        await asyncio.sleep(0.1)
        narrator.on_death("a", "Ray said so")
        narrator.on_government(government("bc", "d", number=SECOND.number + 1))
        assert [event.text for event in (await scene.told()).values()] == [
            "The leader a stopped responding: its connection was closed.",
            "The voters elected b to replace a as leader. No acknowledged write was lost.",
            "Writes paused for 41 ms (the longest wait at the coordinator).",
            "The former leader a died: Ray said so.",
            "Replica d copied the state and joined, replacing a.",
        ]

    play(test)


@pytest.mark.parametrize("writes_later", [False, True])
def test_an_idle_island_has_no_pause(writes_later: bool) -> None:
    async def test(scene: Scene) -> None:
        scene.narrator.on_government(FIRST)
        scene.narrator.on_death("a", "so")
        scene.narrator.on_government(SECOND)
        if writes_later:
            await asyncio.sleep(0.5)
            scene.write()
            scene.answer()
        pause = (await scene.told())["pause"]
        assert (pause.pause_s, pause.text) == (None, "No write was waiting at the coordinator.")

    play(test)


def test_later_pauses_for_the_same_loss_are_recorded_only_if_they_are_longer() -> None:
    """The other relay still reaches b, so the voters keep taking it back into the majority."""

    async def test(scene: Scene) -> None:
        numbers = itertools.count(FIRST.number + 1)

        async def pause(wait_s: float | None) -> None:
            scene.narrator.on_government(government("ab", "c", number=next(numbers)))
            if wait_s is not None:
                scene.write()
                await asyncio.sleep(wait_s)
            scene.narrator.on_government(government("ac", "b", number=next(numbers)))
            if wait_s is not None:
                scene.answer()
            await scene.told()

        scene.narrator.on_silent("b", "so")
        for wait_s in (None, None, 0.5, 0.25, None, 2.0):
            await pause(wait_s)
        scene.narrator.on_answer("b")
        scene.narrator.on_silent("b", "again")
        await pause(0.25)
        pauses = [event.pause_s for event in scene.log.known.events if event.kind == "pause"]
        assert pauses == [None, 0.5, 2.0, 0.25]

    play(test)


@pytest.mark.parametrize("retries", [False, True])
def test_writes_that_fail_without_a_majority_count_for_the_pause(retries: bool) -> None:
    async def test(scene: Scene) -> None:
        scene.narrator.on_government(FIRST)
        for id in "bc":
            scene.narrator.on_silent(id, "so")
        scene.write()
        await asyncio.sleep(30)
        scene.queue.expire(1.0, NoQuorum("none"))
        assert [*await scene.told()] == ["silent", "quorum_lost"]
        scene.narrator.on_answer("b")
        if retries:
            scene.write()
            scene.answer()
        told = await scene.told()
        assert told["pause"].pause_s == pytest.approx(30)
        assert told["quorum_regained"].text.endswith(f"after 30.0 s. {NOTHING_LOST}")

    play(test)


def test_the_deputy_states_only_a_lower_bound_and_tells_of_earlier_losses() -> None:
    async def test(scene: Scene) -> None:
        scene.log.is_deputy = True
        scene.narrator.on_deputy_called()
        scene.write()
        scene.narrator.on_death("a", "so")
        scene.narrator.on_death("stranger", "so")
        scene.narrator.on_government(FIRST)
        await asyncio.sleep(0.05)
        scene.narrator.on_government(SECOND)
        scene.answer()
        told = await scene.told()
        assert [*told] == ["deputy", "died", "elected", "pause"] and told["died"].citizen == "a"
        assert "at least 50 ms" in told["pause"].text

    play(test)


def test_a_deputy_without_a_majority_leaves_the_events_to_the_coordinator() -> None:
    async def test(scene: Scene) -> None:
        scene.narrator.on_deputy_called()
        scene.write()
        scene.narrator.on_government(FIRST)
        for id in "bc":
            scene.narrator.on_silent(id, "so")
        scene.narrator.on_answer("b")
        scene.answer()
        assert await scene.told() == {}

    play(test)


def test_planned_changes_are_no_failures() -> None:
    async def test(scene: Scene) -> None:
        scene.narrator.on_government(government("ab", "c", "d"))
        scene.narrator.leaving["a"] = "as part of the renewal"
        scene.narrator.on_government(government("bc", "d", number=FIRST.number + 1))
        told = await scene.told()
        assert [*told] == ["handover", "left", "promoted"]
        assert told["left"].text == "Replica a left the island as part of the renewal."

    play(test)


@pytest.mark.parametrize("doubt", ["one voter", "not synced", "divergence"])
@pytest.mark.may_log("They disagree")
def test_safety_is_claimed_only_where_it_is_guaranteed(doubt: str) -> None:
    async def test(scene: Scene) -> None:
        if doubt == "divergence":
            scene.log.record("divergence", "error", "They disagree.")
        scene.narrator.on_government(government("a") if doubt == "one voter" else FIRST)
        for id in "ab":
            scene.narrator.on_silent(id, "so")
        scene.narrator.on_answer("a")
        assert NOTHING_LOST not in (await scene.told())["quorum_regained"].text

    play(test, storage="/data", storage_sync=doubt != "not synced")
