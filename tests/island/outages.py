"""`python -m tests.island.outages [--rounds N]`: kills all processes of a stored island, often.

Meanwhile a client increments a counter. Each answer must be one more than the one before, so
nothing that was acknowledged is lost, and nothing is counted twice. A round ends at a random
moment: while calls are answered, or while processes are still starting.
"""

from __future__ import annotations

import os
import random
import signal
import sys
import time
import uuid
import warnings
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import ray
import typer

import paxos_ray
from tests.island.test_survival import Load
from tests.support.soon import SOON_S

_ACTORS = (b"CitizenActor", b"Coordinator", b"Deputy")


def main(
    rounds: Annotated[int, typer.Option(min=1)] = 200,
    seed: Annotated[int, typer.Option(help="Chooses the moments.")] = 0,
    most_s: Annotated[float, typer.Option(help="The longest round, in seconds.")] = 6.0,
) -> None:
    """Kill all processes of a stored island in each round."""
    warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    os.environ["PAXOS_RAY_OUTAGES"] = mark = uuid.uuid4().hex  # Ray's processes inherit it
    ray.init(address="local", include_dashboard=False, logging_level="ERROR", log_to_driver=False)
    luck, began, started = random.Random(seed), time.monotonic(), 0
    with TemporaryDirectory(prefix="outages-") as folder:
        island = paxos_ray.launch("outages", storage=folder, progress=False)
        with Load(island.counter("visits")).under_way() as load:
            for number in range(1, rounds + 1):
                time.sleep(luck.random() * most_s)
                before = load.acknowledged
                for pid in processes(mark):
                    os.kill(pid, signal.SIGKILL)  # workers of the Ray that was started here
                    started += 1
                if number % 20 == 0:
                    print(f"{number} rounds, {before:,} increments", flush=True)  # noqa: T201
                assert load.failure is None, load.failure
            load.progress()
        assert island.settled(SOON_S).shaped
        island.shutdown()
    took_s = time.monotonic() - began
    print(  # noqa: T201
        f"{rounds} rounds in {took_s:.0f} s: {started} processes killed, {load.acknowledged:,} "
        "increments, none lost and none doubled"
    )


def processes(mark: str) -> list[int]:
    """The ids of the processes of islands on the Ray that was started with this mark in its
    environment, whatever they do now."""
    found = []
    for place in Path("/proc").glob("[0-9]*"):
        try:
            title = (place / "cmdline").read_bytes()
            ours = mark.encode() in (place / "environ").read_bytes()
        except OSError:
            continue  # it has ended
        if ours and title.startswith(b"ray::") and any(actor in title for actor in _ACTORS):
            found.append(int(place.name))
    return found


if __name__ == "__main__":
    sys.exit(typer.run(main))
