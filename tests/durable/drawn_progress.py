"""Asks a drawn workflow for its progress with live queries, and checks the answers.

The method notes the result of each step, which names its attempt. No answer may have a result that
was never committed, or lack one that an earlier answer has had in the same attempt at the run.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

import paxos_ray
from tests.support.soon import SOON_S


def lose_commits(hosts: Any, group: str, after: Callable[[], bool] = lambda: True) -> None:
    """The commits of a group's present hosts never arrive, from when `after` is true. Kill those
    hosts afterwards."""
    for service in list(hosts._services.values()):
        if service.name == group:
            port = service.host.store._island

            def write(change: Any, size: int, done: Any, send: Any = port.write) -> None:
                if not after():
                    send(change, size, done)

            port.write = write


class _Question(NamedTuple):
    """`earlier` is the longest answer that had come when this one was asked for."""

    response: Any
    earlier: list[str]

    def results(self) -> list[str] | None:
        """Wait for the answer; None if an outage has prevented it."""
        with suppress(paxos_ray.NoQuorum, paxos_ray.HostCrashed):
            results, items = self.response.result(SOON_S)
            assert items == results, f"a live query has the items {items} beside {results}"
            return results
        return None


class Progress:
    """For the `run` of the actor with this `key`. Call `check` whenever the hosts are at rest, and
    `begin_attempt` before each retry."""

    def __init__(self, group: Any, key: str, run: Any) -> None:
        self._group = group
        self._key = key
        self._run = run
        self._open: list[_Question] = []
        self._longest: list[str] = []
        self._committed: set[str] = set()

    def ask(self) -> None:
        """Send a query, which races with whatever the hosts are doing."""
        answers = [each.results() for each in self._open if each.response.done()]
        earlier = max((self._longest, *filter(None, answers)), key=len)
        self._open.append(_Question(self._group[self._key].progress.remote(), earlier))

    def check(self) -> None:
        self.ask()
        answers = [(each.results(), each.earlier) for each in self._open]
        self._open = []
        # In this order, since a continuation moves the results from the journal into the state.
        self._committed.update(step.result for step in self._run.steps())
        if self._key in self._group:
            self._committed.update(self._group.inspect(self._key).attributes["results"])
        is_undone = self._run.status().state in ("failed", "cancelled")
        for results, earlier in answers:
            if results is None:
                continue
            lost = [each for each in results if each not in self._committed]
            assert not lost, f"a live query has shown {lost}, which was never committed"
            goes_on = results[: len(earlier)] == earlier
            assert goes_on or is_undone, f"a live query has gone back from {earlier} to {results}"
            self._longest = max(self._longest, results, key=len)

    def begin_attempt(self) -> None:
        self.check()
        self._longest = []
