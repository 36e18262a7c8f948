"""Observers of the island under test.

One client increments a counter continuously and measures its latency. Another follows the log and
records the governments.
"""

import threading
from itertools import pairwise
from time import perf_counter, sleep
from typing import Any, NamedTuple

import ray

import paxos_ray
from paxos_ray import Government

TICK_S = 0.005
PATIENCE_S = 30.0


class Waits(NamedTuple):
    """A client's results since the last `take`.

    Attributes:
        longest_ms: The duration of the longest call.
        ended_at: When that call ended, according to `perf_counter`, which all processes on a
            machine share.
        calls: The number of calls.
        late_ms: The longest that a sleeping thread in the client overslept.
        troubles: Error messages.
    """

    longest_ms: float = 0.0
    ended_at: float = 0.0
    calls: int = 0
    late_ms: float = 0.0
    troubles: tuple[str, ...] = ()


class Client:
    """An actor that makes sequential increments, `pause_s` seconds apart."""

    def __init__(self, island: str, pause_s: float) -> None:
        self.counter = paxos_ray.attach(island).counter("witness")
        self.pause_s = pause_s
        self.lock = threading.Lock()
        self.waits = Waits()
        for work in (self._increment, self._sleep):
            threading.Thread(target=work, daemon=True).start()

    def take(self) -> Waits:
        """Wait for the current increment, then return the results since the last call."""
        until, calls = perf_counter() + PATIENCE_S, self.waits.calls
        while self.waits.calls == calls and perf_counter() < until:
            sleep(TICK_S)
        with self.lock:
            waits, self.waits = self.waits, Waits()
        return waits

    def _increment(self) -> None:
        total = 0
        while True:
            trouble, began = "", perf_counter()
            response = self.counter.increment.remote(1)
            try:
                answer = self._answer(response)
                if total and answer != total + 1:
                    trouble = f"increment {total + 1} returned {answer}"
                total = answer
            except Exception as error:  # noqa: BLE001 - any error is reported
                total, trouble = 0, f"{type(error).__name__}: {error}"
            ended = perf_counter()
            with self.lock:
                waits = self.waits
                if (waited_ms := 1e3 * (ended - began)) > waits.longest_ms:
                    waits = waits._replace(longest_ms=waited_ms, ended_at=ended)
                if trouble and len(waits.troubles) < 3:
                    waits = waits._replace(troubles=(*waits.troubles, trouble))
                self.waits = waits._replace(calls=waits.calls + 1)
            sleep(self.pause_s)

    def _answer(self, response: Any) -> int:
        while True:
            try:
                total: int = response.result(timeout_s=PATIENCE_S)
                return total
            except paxos_ray.TimedOut:  # the call is still in flight
                continue

    def _sleep(self) -> None:
        while True:
            began = perf_counter()
            sleep(TICK_S)
            late_ms = 1e3 * (perf_counter() - began - TICK_S)
            with self.lock:
                self.waits = self.waits._replace(late_ms=max(self.waits.late_ms, late_ms))


class GovernmentLog:
    """An actor that follows the log, and stores its governments."""

    def __init__(self, island: str) -> None:
        self.island = paxos_ray.attach(island)
        self.seen: list[Government] = [self.island.government()]
        self.missed = 0
        threading.Thread(target=self._follow, daemon=True).start()

    def take(self) -> tuple[list[Government], int]:
        """Return the recent governments, and how many times some may have been missed.

        The list starts with the last government from the previous call.
        """
        seen, missed = self.seen, self.missed
        self.seen, self.missed = seen[-1:], 0
        return seen, missed

    def _follow(self) -> None:
        while True:
            try:
                for entry in self.island.log():
                    government = entry.government
                    if government is not None and government.number > self.seen[-1].number:
                        self.seen.append(government)
                return  # the island was shut down
            except paxos_ray.PaxosError:
                self.missed += 1


def elections(seen: list[Government], gone: set[str]) -> int:
    """Count the elections in `seen` that are not explained by a lost citizen.

    `seen` lists consecutive governments, and `gone` the citizens that were killed or left.

    An election changes only which voters are in the majority. The leader makes the same change when
    it moves a departing citizen out of the majority. That citizen is in `gone`, so the change does
    not count.
    """
    count = 0
    for before, after in pairwise(seen):
        seats = set(before.parliament) == set(after.parliament)
        if not seats or before.citizens.keys() != after.citizens.keys():
            continue
        if before.acclimated != after.acclimated:
            continue
        left = set(before.majority) - set(after.majority)
        count += not left or not left <= gone
    return count


def start(actor: type, *arguments: Any) -> Any:
    """Start an actor that reserves no CPUs. Returns its handle."""
    remote: Any = ray.remote(actor)
    return remote.options(num_cpus=0).remote(*arguments)
