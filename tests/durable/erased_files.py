"""Searches an island's files for the markers of `customers`, and controls when scrubs run."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from paxos_ray import DurableDict
from paxos_ray.citizen import value_store
from tests.durable.customers import Customer, fill, marker, places_in
from tests.support.soon import await_status, until


class Collector(Customer):
    def __init__(self) -> None:
        super().__init__()
        self.contacts: DurableDict[str, int] = DurableDict()

    def add_contacts(self, prefix: str, count: int) -> None:
        for number in range(count):
            self.contacts[f"{prefix} {number}"] = number


def fill_everything(island: Any) -> None:
    """Store Ann's markers, and Bob's data, which must survive."""
    customers = island.actors("customers", Collector)
    customers["bob"].move("Oak Street 1")
    customers["bob"].add_contacts("friend", 300)
    customers["ann"].order(marker("large") + "." * (2 << 20))
    customers["ann"].add_contacts(marker("key"), 1_500)
    fill(customers, "ann")
    until(lambda: marker("error") in str(island.events()))


def places_by_file(folder: Path) -> dict[str, set[str]]:
    found = {}
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            if path.is_file() and (places := places_in(path.read_bytes())):
                found[path.name] = places
    return found


def skip_delays(patch: Callable[[Any, str, float], None] = setattr) -> None:
    """Let the scrubs of this process run now."""
    from paxos_ray.citizen import scrub_steps, scrubber  # 0.15 imports this module too

    patch(value_store, "UNUSED_TIMEOUT_S", 0.0)
    patch(scrub_steps, "COPY_IDLE_S", 0.0)
    patch(scrubber, "RETRY_DELAY_S", 0.05)
    patch(scrubber, "DELAY_S", 0.05)


def await_scrub(island: Any) -> None:
    def is_done(status: Any) -> bool:
        return all(citizen.alive and citizen.scrub_pending_s is None for citizen in status.citizens)

    await_status(island, is_done)
