"""An idle caller confirms its last replies, so that they do not outlive an erasure."""

import pickle
from typing import Any

import pytest

from paxos_ray.durable.calling import caller
from tests.durable.customers import Customer, marker, places_in
from tests.support.soon import until

pytestmark = pytest.mark.slow


def test_replies_are_confirmed_to_a_replacement_host(paxos_island: Any, monkeypatch: Any) -> None:
    def stored_places() -> set[str]:
        with paxos_island._server._lock:
            return places_in(pickle.dumps(paxos_island._server._replica.snapshot()))

    timers: list[Any] = []
    customers = paxos_island.actors("customers", Customer, hosts=1)
    idle = paxos_island.another_client()
    with monkeypatch.context() as patch:
        patch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.0)
        patch.setattr(caller, "_call_if_alive", timers.append)
        idle.actors("customers")["ann"].move(marker("reply"))
        (confirm,) = until(lambda: timers)
    paxos_island.kill_hosts()
    customers.erase("ann")
    assert stored_places() == {"reply"}

    monkeypatch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.05)  # the slot may have no host yet
    confirm().__self__._loop.call_soon_threadsafe(confirm())
    until(lambda: not stored_places())
