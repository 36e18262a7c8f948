"""Signals for a run that cannot read them yet leave message capacity for other actors."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from paxos_ray import TooManyMessages, context, workflow
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.standard import backlog
from tests.support.soon import until

pytestmark = pytest.mark.slow

CAPACITY = 21


class Inbox:
    def forward(self, run: Any, value: Any) -> None:
        run.signal("note", value)

    @workflow
    async def collect(self) -> list[Any]:
        notes = []
        while (note := await context().receive("note")) != "end":
            notes.append(note)
        return notes


@pytest.fixture
def inboxes(paxos_island: Any) -> Any:
    group = paxos_island.actors("inboxes", Inbox, hosts=1, max_waiting=CAPACITY)
    group["ann"].collect.options(run_id="first").start()
    until(lambda: group.runs("waiting") and not group.waiting())
    return group


def flood(send: Callable[[int], None]) -> int:
    """Send signals until one is rejected, and return how many were accepted."""
    for number in range(2 * CAPACITY):
        try:
            send(number)
        except TooManyMessages:
            return number
    raise AssertionError("no signal was rejected")


@pytest.mark.parametrize("sender", ["program", "method"])
def test_only_the_flooded_run_rejects_signals(inboxes: Any, sender: str) -> None:
    flooded = inboxes["ann"].collect.start()
    send = partial(flooded.signal, "note")
    if sender == "method":
        send = partial(inboxes["clerk"].forward, flooded)
    accepted = flood(send)
    other = inboxes["bob"].collect.start()
    inboxes["clerk"].forward(other, "end")
    assert other.result() == []
    inboxes["ann"].collect.start().signal("note", "end")
    assert accepted - CAPACITY // 2 in (0, 1)  # a host may find out one commit later
    with pytest.raises(TooManyMessages, match="queued or paused"):
        send("rejected")

    inboxes.run("ann", "first").signal("note", "end")
    until(lambda: inboxes.waiting() == 2)
    send("end")
    assert flooded.result() == list(range(accepted))


def test_large_signals_leave_capacity(inboxes: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(backlog, "MAX_WAITING_BYTES", 55_000)
    flooded = inboxes["ann"].collect.start()
    assert flood(lambda _: flooded.signal("note", bytes(10_000))) == 3
    inboxes["bob"].collect.start()


def test_several_flooded_runs_leave_capacity(inboxes: Any) -> None:
    runs = [inboxes["ann"].collect.start() for _ in range(3)]
    assert [flood(partial(run.signal, "note")) for run in runs] == [9, 5, 2]
    inboxes["bob"].collect.start()


@pytest.mark.parametrize("removal", ["cancel", "erase"])
def test_the_count_is_removed_with_the_signals(
    paxos_island: Any, inboxes: Any, monkeypatch: Any, removal: str
) -> None:
    store = paxos_island._server._replica._objects.messages.stores["inboxes"]
    flooded = inboxes["ann"].collect.start()
    with monkeypatch.context() as before_upgrade:
        before_upgrade.setattr(Feature, "SIGNAL_BACKLOGS", LEVEL + 1)
        for number in range(15):
            flooded.signal("note", number)
    assert "signal backlogs" not in store.snapshot()
    assert flood(partial(flooded.signal, "note")) == 3
    assert "signal backlogs" in store.snapshot()
    if removal == "cancel":
        flooded.cancel()
    else:
        inboxes.erase("ann")
    until(lambda: not inboxes.waiting())
    assert "signal backlogs" not in store.snapshot()
