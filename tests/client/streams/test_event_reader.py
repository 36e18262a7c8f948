"""Where watches get their events when citizens, or the coordinator, are lost."""

import asyncio
import threading
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import IslandShutDown
from paxos_ray.client import citizen_directory
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.client.streams import event_reader as module
from paxos_ray.client.streams.event_buffer import EventBuffer
from paxos_ray.client.streams.event_reader import EventReader
from paxos_ray.core import Position
from paxos_ray.machines.replica.event_buffer import ABSENT, AVAILABLE, GONE
from paxos_ray.procession import END
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import EventsGone, ProcessForked
from tests.client.streams.fake_client import BEGAN, Client, Process, coordinator
from tests.support.fake_cluster import simulated_loop
from tests.support.soon import until

SOON_S = 30.0


def dies(*_: Any) -> Any:
    raise ProcessEnded()


class Citizen(Process):
    """Delivers an event once `news` is set."""

    def __init__(self) -> None:
        super().__init__(watch=self._watch)
        self.news = threading.Event()

    def _watch(self, who: str, wants: bytes, wait_s: float) -> bytes:
        if not self.news.wait(0.01):
            return seal([(AVAILABLE, (), BEGAN, BEGAN)])
        event = (Position(1, 2), 0, None, "granted")
        return seal([(AVAILABLE, (event,), Position(1, 2), BEGAN)])


@pytest.fixture(autouse=True)
def alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_STALLED_S", 0.0)


def watched(client: Client, since: Position | None = BEGAN) -> tuple[EventBuffer, threading.Event]:
    """Return a buffer that an `EventReader` fills, and an event that is set when it changes."""
    reader = EventReader(client)
    buffer, notified = EventBuffer("lock", None, since, 1_000), threading.Event()
    buffer.notifier._callbacks.append(notified.set)
    reader.add(buffer)
    return buffer, notified


@pytest.mark.parametrize("asked", ["progress", "holders"])
def test_a_watch_continues_after_the_island_was_recovered(asked: str) -> None:
    citizen = Citizen()
    client = Client(coordinator(**{asked: dies}), coordinator(), a=citizen)
    buffer, notified = watched(client)
    assert client.followed.wait(SOON_S)
    citizen.news.set()
    assert notified.wait(SOON_S)
    change = buffer.take()
    assert change is not END
    assert change.event == "granted"  # type: ignore[union-attr]
    buffer.close()


@pytest.mark.parametrize("asked", ["progress", "holders"])
def test_a_watch_ends_when_the_island_was_shut_down(asked: str) -> None:
    client = Client(coordinator(**{asked: dies}), a=Citizen())
    buffer, notified = watched(client)
    assert notified.wait(SOON_S)
    if asked == "holders":  # a citizen has answered before
        assert buffer.take() is END
    else:
        with pytest.raises(IslandShutDown):
            buffer.take()
    assert client.followed.is_set()


def trimmed(*_: Any) -> bytes:
    """The response of a citizen that has trimmed the next events."""
    return seal([(GONE, (), Position(1, 9), Position(1, 5))])


def absent(*_: Any) -> bytes:
    return seal([(ABSENT, (), BEGAN, BEGAN)])


@pytest.mark.parametrize("answer", [trimmed, absent, dies])
def test_another_citizen_may_have_the_events(answer: Callable[..., Any]) -> None:
    """The coordinator knows only the first one."""
    citizen = Citizen()
    citizen.news.set()
    client = Client(coordinator(), a=Process(watch=answer), b=citizen)
    if answer is not trimmed:
        client.link.coordinator = coordinator(progress=lambda: 1 / 0)
    buffer, notified = watched(client)
    assert notified.wait(SOON_S)
    change = buffer.take()
    assert change.event == "granted"  # type: ignore[union-attr]
    buffer.close()


def test_a_reader_that_prefers_the_leader_follows_it_to_the_next_government() -> None:
    majority, top, called = ["a", "b"], [BEGAN], []

    def progress() -> Any:
        seats = {"majority": tuple(majority), "parliament": ("a", "b"), "constituents": ()}
        return SimpleNamespace(government=SimpleNamespace(position=top[0], **seats))

    def citizen(id: str) -> Process:
        def watch(*_: Any) -> bytes:
            called.append(id)
            return seal([(AVAILABLE, (), top[0], BEGAN)])

        return Process(watch=watch)

    holders = lambda *_: ("a", "b")  # noqa: E731
    client = Client(coordinator(progress=progress, holders=holders), a=citizen("a"), b=citizen("b"))
    reader, buffer = EventReader(client), EventBuffer("lock", None, BEGAN, 1_000)
    reader.prefers_leader = True
    reader.add(buffer)
    until(lambda: called)
    assert set(called) == {"a"}
    majority.reverse()
    top[0] = Position(2, 0)
    until(lambda: called[-1] == "b")
    buffer.close()


@pytest.mark.parametrize("fault", [trimmed, absent, dies])
@pytest.mark.parametrize(("prefers_leader", "first_choice"), [(True, "a"), (False, "b")])
def test_a_reader_returns_to_its_first_choice(
    fault: Callable[..., Any], prefers_leader: bool, first_choice: str, monkeypatch
) -> None:
    """The other citizens may have each event much later."""
    monkeypatch.setattr(citizen_directory, "AVOID_S", 0.2)
    monkeypatch.setattr(module, "_RETURN_DELAYS_S", (0.01, 0.01))
    seats = {"majority": ("a", "b"), "parliament": ("a", "b", "c"), "constituents": ()}
    progress = SimpleNamespace(government=SimpleNamespace(position=BEGAN, **seats))
    answered = []

    def citizen(id: str) -> Process:
        def watch(*_: Any) -> bytes:
            if id == first_choice and not answered:
                return fault()
            time.sleep(0.005)
            answered.append(id)
            return seal([(AVAILABLE, (), BEGAN, BEGAN)])

        return Process(watch=watch)

    relay = coordinator(progress=lambda: progress, holders=lambda *_: seats["parliament"])
    reader = EventReader(Client(relay, **{id: citizen(id) for id in seats["parliament"]}))
    reader.prefers_leader = prefers_leader
    buffer = EventBuffer("lock", None, BEGAN, 1_000)
    reader.add(buffer)
    try:
        until(lambda: answered[-5:] == [first_choice] * 5)
    finally:
        buffer.close()
    assert answered[0] != first_choice


def test_the_deputy_reveals_a_citizen_that_is_cut_off() -> None:
    def lost(*_: Any) -> None:
        raise OSError("the coordinator is lost")

    current = Citizen()
    current.news.set()
    seats = {"majority": ("b", "a"), "parliament": ("b", "a"), "constituents": ()}
    progress = SimpleNamespace(government=SimpleNamespace(position=BEGAN, **seats))
    client = Client(coordinator(holders=lost, progress=lambda: progress), a=Citizen(), b=current)
    client.link.ask_deputy.return_value = ("b",)
    buffer, notified = watched(client)
    assert notified.wait(SOON_S)
    client.link.ask_deputy.assert_awaited()
    buffer.close()


def test_events_that_all_citizens_have_trimmed_are_gone() -> None:
    buffer, notified = watched(
        Client(coordinator(), a=Process(watch=trimmed), b=Process(watch=trimmed))
    )
    assert notified.wait(SOON_S)
    with pytest.raises(EventsGone, match="1/5"):
        buffer.take()


def test_a_watch_without_a_position_starts_at_the_end_of_the_log() -> None:
    citizen = Citizen()
    client = Client(coordinator(), a=citizen)
    client.link.known.clear()
    buffer, notified = watched(client, None)
    # The event loop has looked at the new buffer when it has run a later coroutine.
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0), shared_loop()).result(SOON_S)
    assert not notified.is_set() and len(client.located) == 2
    client.link.known.set()
    assert notified.wait(SOON_S)
    assert buffer.position == BEGAN
    notified.clear()
    citizen.news.set()
    assert notified.wait(SOON_S)
    buffer.close()


def test_the_watches_of_a_closed_client_end() -> None:
    client = Client(coordinator(), a=Citizen())
    buffer, notified = watched(client)
    client.closed_by = ProcessForked("no Ray here")
    assert notified.wait(SOON_S)
    for each in (buffer, watched(client)[0]):
        with pytest.raises(ProcessForked):
            each.take()


def test_earlier_outages_do_not_delay_the_failover_of_a_watch(monkeypatch):
    """Callers wait for a run's result with a watch."""
    silent = set()

    def process(name, **answers):
        def ask(method, arguments, done):
            if name not in silent:
                loop.call_later(0.1, done, answers[method], None)

        return SimpleNamespace(ask=ask)

    def citizen(id):
        return process(id, watch=seal([(AVAILABLE, (), BEGAN, BEGAN)]))

    async def play():
        seats = {"majority": ("a", "b"), "parliament": ("a", "b", "c"), "constituents": ()}
        progress = SimpleNamespace(government=SimpleNamespace(position=BEGAN, **seats))
        relay = process("coordinator", progress=progress, holders=())
        client = Client(relay, a=citizen("a"), b=citizen("b"), c=citizen("c"))
        reader = EventReader(client)
        reader.add(buffer := EventBuffer("lock", None, BEGAN, 1_000))
        pauses_s = []
        for _ in range(4):
            await asyncio.sleep(15.0)
            began, lost = loop.time(), buffer.citizen
            silent.update({"coordinator", lost})
            while buffer.citizen in (None, lost):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            pauses_s.append(loop.time() - began)
            await asyncio.sleep(30.0)
            silent.clear()
        buffer.close()
        await asyncio.sleep(15.0)
        return pauses_s

    async def in_thread(work, *arguments):
        return work(*arguments)

    with simulated_loop(monkeypatch) as loop:
        monkeypatch.setattr(module, "shared_loop", lambda: loop)
        monkeypatch.setattr(module.real_time, "monotonic", loop.time)
        monkeypatch.setattr(citizen_directory, "in_thread", in_thread)
        assert max(loop.run_until_complete(play())) < 3.5
