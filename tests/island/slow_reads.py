"""`python -m tests.island.slow_reads SECONDS`: calls durable actors that lie only in the state
files, while each row takes a millisecond longer to read. That must cause no election."""

import os
import time
import warnings
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

import paxos_ray
from paxos_ray.storage.state_file import SqliteStateFile
from tests.island.ledgers import ENTRY_BYTES, TINY, Ledger, await_state_files
from tests.support.lean_ray import lean_ray
from tests.support.soon import SOON_S, await_status, is_whole

DELAY_S = 0.001

BURST = 100
"""So many calls are made at once."""

_READS_FILE = "SLOW_READS_FILE"  # the variable that names a file with one byte for each read


def patch_workers() -> None:
    """Delay and count the reads of state files. A scan is one read, as its rows lie together."""
    get, scan = SqliteStateFile.get, SqliteStateFile.scan

    def delay(reads: int) -> None:
        with Path(os.environ[_READS_FILE]).open("ab") as file:
            file.write(bytes(reads))
        time.sleep(reads * DELAY_S)

    def slow_get(self, keys, *args):
        delay(len(keys))
        return get(self, keys, *args)

    def slow_scan(self, *args):
        delay(1)
        return scan(self, *args)

    SqliteStateFile.get = slow_get
    SqliteStateFile.scan = slow_scan


def call_cold_actors(storage: Path, reads: Path, seconds: float, actors: int) -> None:
    """Fill an island, and then call random actors."""
    random = Random(0)
    island = paxos_ray.launch("slow", storage=storage, limits=TINY, progress=False)
    ledgers = island.actors("ledgers", Ledger, hosts=1, cache_bytes=50_000, progress=False)
    counts = [0] * actors

    def add_to(keys) -> None:
        for response in [ledgers[key].add.remote(random.randbytes(ENTRY_BYTES)) for key in keys]:
            response.result(SOON_S)
        for key in keys:
            counts[key] += 1

    for start in range(0, actors, BURST):
        add_to(range(actors)[start : start + BURST])
    await_state_files(island)
    government = island.government()
    reads.write_bytes(b"")
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        add_to(random.sample(range(actors), BURST))
    calls, read_count = sum(counts) - actors, reads.stat().st_size
    status = await_status(island, is_whole)
    assert island.government() == government, status.governments
    assert read_count >= calls, f"{calls:,} calls were not cold: they caused {read_count:,} reads"
    for key in random.sample(range(actors), BURST):
        assert len(ledgers[key].read()) == counts[key]
    island.shutdown()
    typer.echo(f"{calls:,} calls, {read_count:,} delayed reads, no election")


def main(
    seconds: Annotated[float, typer.Argument(min=1, help="The time of the cold calls.")],
    actors: Annotated[int, typer.Option(min=BURST)] = 5_000,
) -> None:
    """Check that slow reads of the state files cause no election."""
    warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    with TemporaryDirectory(prefix="slow-reads-") as folder:
        reads = Path(folder, "reads")
        os.environ[_READS_FILE] = str(reads)
        os.environ["WORKER_PATCH"] = "tests.island.slow_reads:patch_workers"
        with lean_ray():
            call_cold_actors(Path(folder, "files"), reads, seconds, actors)


if __name__ == "__main__":
    typer.run(main)
