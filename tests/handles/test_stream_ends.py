"""How a log stream fetches, ends and fails, with an island that the test controls."""

import asyncio
import gc
import threading
from concurrent.futures import wait
from typing import Any

import pytest

from paxos_ray import InvalidArgument, IslandShutDown, Position, RayNotInitialised, TimedOut
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.client.streams.log_reader import LogReader
from paxos_ray.handles.log_stream import Stream
from paxos_ray.machines.replica.event_buffer import AVAILABLE
from paxos_ray.wire.codec import seal
from paxos_ray.wire.messages import ClientAnswer, Record
from tests.client.streams.fake_client import Process

SOON_S = 30.0


def at(entry: int) -> Position:
    return Position(1, entry)


class Link:
    """A link to an island with one citizen, whose log ends at `top`."""

    island = "rome"

    def __init__(self, top: int = 0) -> None:
        self.top = top
        self.ended: Exception | None = None
        self.changed = threading.Event()
        self.coordinator = Process(
            read=lambda _: seal(ClientAnswer(at(self.top), b"")), holders=self._on
        )

    def _on(self, since: Position, _: str | None, wait_s: float) -> tuple[str, ...]:
        if since >= at(self.top):
            self.changed.wait(wait_s)
        return ("a",)

    def citizens(self) -> tuple[str, ...]:
        return ("a",)

    def citizen(self, id: str) -> Process:
        return Process(extract=self._extract)

    def _extract(self, since: Position, entries: int, size: int) -> bytes:
        records = tuple(
            Record(at(n), 0, b"", 0, None) for n in range(since.entry + 1, self.top + 1)
        )
        return seal((AVAILABLE, records[:7], at(0), at(self.top)))

    def check(self) -> None:
        if self.ended is not None:
            raise self.ended

    def write(self, top: int) -> None:
        self.top = top
        self.changed.set()


def stream(link: Link, since: Position | None = None, **options: Any) -> Stream:
    return Stream(link, since, options.pop("timeout_s", SOON_S), **options)  # type: ignore[arg-type]


def test_a_stream_has_all_entries_after_it_started() -> None:
    link = Link(top=3)
    with stream(link, ahead_bytes=1_000) as log:
        assert log.position == at(3)
        link.write(100)
        for n in range(4, 101):
            assert log._reader.cursor.size <= 1_000
            assert next(log).position == at(n)

    async def read() -> list[Position]:
        async with stream(link, at(90)) as log:
            return [(await anext(log)).position for _ in range(10)]

    assert asyncio.run(read()) == [at(n) for n in range(91, 101)]


def test_a_stream_that_waits_ends_when_it_is_closed() -> None:
    with stream(Link(), timeout_s=None) as log:
        with pytest.raises(TimedOut):
            log.get(0.01)
        threading.Timer(0.05, log.close).start()
        assert list(log) == []
        assert log.closed
    silent = Link()
    silent.coordinator = Process(read=lambda _: silent.changed.wait())
    log = stream(silent, timeout_s=None)
    threading.Timer(0.05, log.close).start()
    with log:
        assert log.get() is None
    silent.changed.set()


def test_a_discarded_stream_fetches_no_more() -> None:
    log: Stream | None = stream(Link(top=50), at(0), ahead_bytes=1)
    assert log is not None
    assert next(log).position == at(1)
    fetching = log._reader._fetching
    assert not fetching.done()
    del log
    gc.collect()
    assert not wait([fetching], SOON_S).not_done


def test_errors_come_after_the_entries_before_them() -> None:
    link = Link(top=5)
    with stream(link, at(0)) as log:
        assert next(log).position == at(1)
        link.ended = RayNotInitialised("gone")
        link.write(6)
        link.coordinator.answers["holders"] = lambda *_: 1 / 0
        assert next(log).position == at(2)
        with pytest.raises(RayNotInitialised):
            list(log)
    with pytest.raises(InvalidArgument, match="1/9 is not in it"), stream(Link(top=5), at(9)):
        pass


def test_a_stream_ends_with_its_island() -> None:
    link = Link()

    def ended(*_: Any) -> Any:
        raise ProcessEnded

    with stream(link) as log:
        link.coordinator.answers["holders"] = ended
        link.write(0)
        assert list(log) == []
    link.ended = IslandShutDown("gone")
    link.coordinator.answers["read"] = ended
    with pytest.raises(IslandShutDown):
        stream(link).get()


def test_a_stream_ends_when_ray_is_shut_down() -> None:
    """While Ray is shut down, it raises `SystemExit` in threads that wait for it."""

    class Reader(LogReader):
        async def begin(self) -> None:
            raise SystemExit

    reader = Reader(Link(), None)  # type: ignore[arg-type]
    reader.start()
    reader._fetching.result(SOON_S)
    with pytest.raises(RayNotInitialised):
        reader.cursor.take()
