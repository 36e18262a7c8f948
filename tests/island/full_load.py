"""`python -m tests.island.full_load MINUTES`: keeps a stored island as busy as one client can, with
one kind of work after another. No citizen may count as slow, and the leader may not change."""

import itertools
import time
import warnings
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

import paxos_ray
from tests.island.ledgers import ENTRY_BYTES, Ledger
from tests.support.lean_ray import lean_ray
from tests.support.soon import SOON_S

PHASE_S = 20.0


@paxos_ray.replicated
class Worker:
    def compute(self):
        return sum(range(2_000_000))

    def wait(self):
        time.sleep(0.05)


def keep_busy(folder: Path, minutes: float) -> None:
    random = Random(0)
    limits = paxos_ray.Limits(cache_bytes=8 << 20)  # for many checkpoints
    island = paxos_ray.launch("busy", storage=folder / "files", limits=limits, progress=False)
    ledgers = island.actors("ledgers", Ledger, hosts=1, progress=False)
    counter, values = island.counter("counter"), island.map("values")
    worker = island.deploy("worker", Worker)
    phases = [
        (2_000, counter.increment.remote),
        (200, lambda: ledgers[random.randrange(20_000)].add.remote(random.randbytes(ENTRY_BYTES))),
        (1, worker.compute.remote),
        (1, counter.increment.remote),
        (8, lambda: values.put.remote(random.choice("abcdefgh"), random.randbytes(200_000))),
        (1, worker.wait.remote),
    ]
    government = island.government()
    calls = 0
    for at_once, call in itertools.islice(itertools.cycle(phases), round(60 * minutes / PHASE_S)):
        end = time.monotonic() + PHASE_S
        while time.monotonic() < end:
            for response in [call() for _ in range(at_once)]:
                response.result(SOON_S)
            calls += at_once
        texts = [*(event.text for event in island.events()), *island.status().alarms]
        assert not any(event.kind in ("handover", "elected") for event in island.events()), texts
        assert not any("is slow" in text for text in texts), texts
    elections = island.government().number - government.number
    island.shutdown()
    typer.echo(f"{calls:,} calls, no slow citizen, no other leader, {elections} ballots")


def main(minutes: Annotated[float, typer.Argument(min=1)]) -> None:
    """Check that full load causes no handover."""
    warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    warnings.simplefilter("ignore", paxos_ray.NotDeterministic)
    with TemporaryDirectory(prefix="full-load-") as folder, lean_ray():
        keep_busy(Path(folder), minutes)


if __name__ == "__main__":
    typer.run(main)
