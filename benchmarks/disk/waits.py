"""The longest waits of another client, which increments a counter all the time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from operator import eq
from random import sample
from time import sleep

import ray

from benchmarks.disk import workload
from benchmarks.disk.subject import POLL_INTERVAL_S, Subject
from benchmarks.size import witness

QUIET_S = 10.0
"""How long waits are measured on an idle island, and while cleared rows are deleted."""

_PAUSE_S = 0.005
_WRITES_IN_AN_INTERVAL = 4
_MAX_INTERVALS = 2_000


class Witness:
    """The other client."""

    def __init__(self, subject: Subject) -> None:
        self.actor = witness.start(witness.Client, subject.island.name, _PAUSE_S)
        self.longest_ms()

    def longest_ms(self) -> float:
        """The longest wait since the last call of this method."""
        waits: witness.Waits = ray.get(self.actor.take.remote())
        if waits.troubles:
            raise RuntimeError(f"the other client has failed: {waits.troubles}")
        return waits.longest_ms

    def quiet_ms(self) -> float:
        """The longest wait until `QUIET_S` from now."""
        sleep(QUIET_S)
        return self.longest_ms()


@contextmanager
def witnessed(subject: Subject) -> Iterator[Witness]:
    """A context with the other client."""
    client = Witness(subject)
    try:
        yield client
    finally:
        ray.kill(client.actor)


def around_checkpoints_ms(subject: Subject, keys: list[str]) -> dict[str, float]:
    """For an island that was just launched: the longest waits in the first half of the time until
    its checkpoints, and in the second half, which has them."""
    with witnessed(subject) as client:
        waits = _until_checkpoints_ms(subject, keys, client)
    half = len(waits) // 2
    return {"without": max(waits[:half]), "during": max(waits[half:])}


def during_clear_ms(subject: Subject, keys: list[str], items: int) -> float:
    """The longest wait from `clear()` of a collection that lies in the files, through the next
    checkpoints, and while the rows are deleted."""
    workload.extend_history(subject.accounts["history"], items)
    subject.restart_s()
    account = subject.accounts["history"]
    account.visit.remote().result(workload.LIMIT_S)
    with witnessed(subject) as client:
        account.clear.remote().result(workload.LIMIT_S)
        return max(*_until_checkpoints_ms(subject, keys, client), client.quiet_ms())


def _until_checkpoints_ms(subject: Subject, keys: list[str], client: Witness) -> list[float]:
    """Overwrite a few MB of these actors a second, until each citizen has made a checkpoint.
    Returns the longest wait in each interval."""
    before = subject.checkpoints()
    waits: list[float] = []
    while len(waits) < 2 or any(map(eq, before, subject.checkpoints())):
        if len(waits) > _MAX_INTERVALS:
            raise RuntimeError("a citizen makes no checkpoint")
        for key in sample(keys, _WRITES_IN_AN_INTERVAL):
            workload.write_documents(subject.accounts, [key])
        sleep(POLL_INTERVAL_S)
        waits.append(client.longest_ms())
    return waits
