"""Measures the maximum latency of a second client that keeps incrementing a counter."""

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
"""How long to measure on an idle island, and while cleared rows are deleted."""

_PAUSE_S = 0.005
_WRITES_IN_AN_INTERVAL = 4
_MAX_INTERVALS = 2_000


class Witness:
    """The second client."""

    def __init__(self, subject: Subject) -> None:
        self.actor = witness.start(witness.Client, subject.island.name, _PAUSE_S)
        self.longest_ms()

    def longest_ms(self) -> float:
        """Return the maximum latency since this method was last called."""
        waits: witness.Waits = ray.get(self.actor.take.remote())
        if waits.troubles:
            raise RuntimeError(f"the other client has failed: {waits.troubles}")
        return waits.longest_ms

    def quiet_ms(self) -> float:
        """Wait for `QUIET_S`, then return the maximum latency."""
        sleep(QUIET_S)
        return self.longest_ms()


@contextmanager
def witnessed(subject: Subject) -> Iterator[Witness]:
    """Run the second client for the duration of the context."""
    client = Witness(subject)
    try:
        yield client
    finally:
        ray.kill(client.actor)


def around_checkpoints_ms(subject: Subject, keys: list[str]) -> dict[str, float]:
    """Return the maximum latency with and without checkpoints, on a newly launched island.

    The time until every citizen has checkpointed is split in two. The second half contains the
    checkpoints.
    """
    with witnessed(subject) as client:
        waits = _until_checkpoints_ms(subject, keys, client)
    half = len(waits) // 2
    return {"without": max(waits[:half]), "during": max(waits[half:])}


def during_clear_ms(subject: Subject, keys: list[str], items: int) -> float:
    """Return the maximum latency caused by `clear()` on a collection that is on disk.

    The measurement continues through the next checkpoints and the deletion of the rows.
    """
    workload.extend_history(subject.accounts["history"], items)
    subject.restart_s()
    account = subject.accounts["history"]
    account.visit.remote().result(workload.LIMIT_S)
    with witnessed(subject) as client:
        account.clear.remote().result(workload.LIMIT_S)
        return max(*_until_checkpoints_ms(subject, keys, client), client.quiet_ms())


def _until_checkpoints_ms(subject: Subject, keys: list[str], client: Witness) -> list[float]:
    """Overwrite a few MB of actor data per second until every citizen has checkpointed.

    Returns the maximum latency in each interval.
    """
    before = subject.checkpoints()
    waits: list[float] = []
    while len(waits) < 2 or any(map(eq, before, subject.checkpoints())):
        if len(waits) > _MAX_INTERVALS:
            raise RuntimeError("a citizen did not write a checkpoint")
        for key in sample(keys, _WRITES_IN_AN_INTERVAL):
            workload.write_documents(subject.accounts, [key])
        sleep(POLL_INTERVAL_S)
        waits.append(client.longest_ms())
    return waits
