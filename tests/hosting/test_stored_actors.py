"""Durable actors with storage, backups, archives and recovery."""

import os
import signal
from pathlib import Path

import pytest

import paxos_ray
from tests.durable import drawn_collections
from tests.support.crash import crash
from tests.support.soon import SOON_S, await_status, is_whole, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")]

SECRET = "sixteen bytes or more"


def clock_class() -> type:
    class Clock:
        def start(self, ticks):
            self.ticks, self.count = ticks, 0
            paxos_ray.context().every(200, self.tick)

        def tick(self):
            self.count += 1
            self.ticks.increment.send()

        def fail(self):
            raise ValueError("never")

        @paxos_ray.query
        def compare(self):
            return self.count, repr(self.ticks)

    return Clock


def ticks_on(island: paxos_ray.Island) -> None:
    """Wait for more ticks, without a call that could start hosts."""
    ticks = island.counter("ticks")
    before = ticks.value(timeout_s=SOON_S)
    until(lambda: ticks.value(timeout_s=SOON_S) > before + 1)


def test_timers_continue_after_a_crash_and_a_restore(name: str, tmp_path: Path) -> None:
    options = {"storage": tmp_path / "files", "archive": tmp_path / "archive", "secret": SECRET}
    island = paxos_ray.launch(name, **options)
    clocks = island.actors("clocks", clock_class(), hosts=1, attempts=1)
    clocks["a"].start(island.counter("ticks"))
    clocks["b"].fail.send()
    until(clocks.dead)
    ticks_on(island)
    island.backup(tmp_path / "backup")
    crash(name)

    island = paxos_ray.launch(name, **options)
    ticks_on(island)
    island.shutdown()

    for suffix, source in (("b", tmp_path / "backup"), ("a", tmp_path / "archive")):
        with pytest.warns(paxos_ray.FewCitizens), pytest.warns(paxos_ray.TimersPending):
            island = paxos_ray.restore(name + suffix, source, 1, parliament_floor=1, secret=SECRET)
        ticks_on(island)
        clocks = island.actors("clocks")
        assert [message.target for message in clocks.dead()] == ["b"]
        count, handle = clocks["a"].compare()
        assert 1 < count <= island.counter("ticks").value()
        assert repr(name + suffix) in handle, "a handle in a state refers to its own island"
        island.shutdown()


def test_a_recovered_island_without_lines_gets_new_hosts(name: str) -> None:
    island = paxos_ray.launch(name, lines=False)
    clocks = island.actors("clocks", clock_class(), hosts=1)
    clocks["a"].start(island.counter("ticks"))
    ticks_on(island)
    (host,) = clocks.status().hosts
    for citizen in await_status(island, is_whole).citizens[:2]:
        os.kill(citizen.pid, signal.SIGKILL)
    until(lambda: not any(each.alive for each in island.status().citizens[:2]))
    island.recover(accept_loss=True)
    until(lambda: host.id not in [each.id for each in clocks.status().hosts])
    ticks_on(island)


def test_collections_are_like_plain_ones_through_kills_and_restores(name, tmp_path):
    drawn_collections.check(1, drawn_collections.OnRay(name, tmp_path), rounds=1)


def test_a_checkpoint_follows_when_the_log_has_obsolete_states(name: str, tmp_path: Path) -> None:
    class Document:
        def write(self, text):
            self.text, self.pages = text, paxos_ray.DurableList([text])

        def read(self):
            return self.text, self.pages[0]

    def checkpoints() -> list[object]:
        return [citizen.checkpoint for citizen in await_status(island, is_whole).citizens]

    texts = [os.urandom(1_000_000) for _ in range(6)]
    with pytest.warns(paxos_ray.FewCitizens):
        island = paxos_ray.launch(name, 1, parliament_floor=1, storage=tmp_path)
    documents = island.actors("documents", Document, hosts=1)
    for key, text in enumerate(texts):
        documents[key].write(text)
    crash(name)

    with pytest.warns(paxos_ray.FewCitizens):
        island = paxos_ray.launch(name, 1, parliament_floor=1, storage=tmp_path)
    documents = island.actors("documents")
    assert all(documents[key].read() == (text, text) for key, text in enumerate(texts))
    documents[0].write(b"")
    until(lambda: all(checkpoints()))
    island.shutdown()
