"""`python -m tests.island.state_file_kills SECONDS`: kills the citizens of stored islands with a
tiny cache while they convert their tables, write checkpoints, and send or receive copies.

Meanwhile clients make the transfers of `paxos-ray chaos` with their workflows, and write to durable
collections with idempotency keys. A citizen converts only once, so a long run uses several islands.
"""

import math
import os
import threading
import time
import warnings
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

import paxos_ray
from paxos_ray import DurableDict, DurableList, Island
from paxos_ray.chaos.accounts import Teller
from paxos_ray.chaos.random_calls import Transfer
from paxos_ray.chaos.reviews import ReviewedAccount, audit
from paxos_ray.storage.listing import fault
from tests.island import traps
from tests.island.ledgers import TINY, await_state_files
from tests.island.stored_files import files, is_free
from tests.island.traps import POINTS, Trap
from tests.support.lean_ray import lean_ray
from tests.support.soon import SOON_S, await_status, is_whole, until

ISLAND_S = 300.0
"""A new island is launched about this often."""

_CITIZENS = 3
_DIARIES = 50
_AUDIT_S = 5.0
_MOST_COPIES = 10  # a copy of a few parts may pass a point that is hit only by chance
_PAUSE_S = 0.1  # of each client


class Diary:
    """Its collections grow, lose single items, and are cleared."""

    def __init__(self):
        self.entries = DurableList()
        self.recent = DurableDict()

    def add(self, entry):
        count = len(self.entries)
        self.entries.append(entry)
        self.recent[count] = entry[:100]
        self.recent.pop(count - 3, None)
        if count % 10 == 9:
            self.recent.clear()
        return count

    def read(self):
        return list(self.entries), dict(self.recent)


class Diarist:
    """Writes to diaries with idempotency keys, and repeats earlier calls."""

    def __init__(self, island: Island, seed: int) -> None:
        self._diaries = island.actors("diaries", Diary, hosts=1, cache_bytes=50_000, progress=False)
        self._random = Random(seed)
        self._written: list[list[bytes]] = [[] for _ in range(_DIARIES)]

    def write(self) -> None:
        key = self._random.randrange(_DIARIES)
        entries = self._written[key]
        entries.append(self._random.randbytes(2_000))
        for place in (len(entries) - 1, self._random.randrange(len(entries))):
            add = self._diaries[key].add.options(idempotency_key=str(place))
            assert add.remote(entries[place]).result(SOON_S) == place

    def check(self) -> int:
        """Compare the diaries with what was written. Returns the number of entries."""
        for key, entries in enumerate(self._written):
            count = len(entries)
            recent = {at: entries[at][:100] for at in range(count - min(count % 10, 3), count)}
            assert self._diaries[key].read() == (entries, recent), f"diary {key} differs"
        return sum(map(len, self._written))


class Chaos:
    """The life of one island. Adds its kills to `hits`."""

    def __init__(self, name: str, storage: Path, seed: int, hits: Counter[str]) -> None:
        self._storage = storage
        self._hits = hits
        self._random = Random(seed)
        self._island = island = paxos_ray.launch(
            name, _CITIZENS, storage=storage, limits=TINY, audit_s=_AUDIT_S, progress=False
        )
        self._accounts = island.actors("accounts", ReviewedAccount, hosts=1, progress=False)
        self._teller = Teller("teller", seed)
        self._transfers: list[Transfer] = []
        self._diarist = Diarist(island, seed)

    def run(self, end: float) -> None:
        """Kill in each kind of work, and go on until the time `end`. Then check the island."""
        rounds = cycle([self._kill_in_checkpoint, self._kill_in_copy])
        conversions = [Trap("conversion", point) for point in POINTS["conversion"]]
        with self._load():
            await_state_files(self._island)
            self._count(conversions)
            self._kill_in_checkpoint()
            for _ in range(_MOST_COPIES):
                self._kill_in_copy()
                if not _missed(self._hits):
                    break
            while time.monotonic() < end:
                next(rounds)()
        self._check()

    def _kill_in_checkpoint(self) -> None:
        self._citizens()
        trap = self._set_trap("checkpoint")
        trap.await_hit()
        self._count([trap])

    def _kill_in_copy(self) -> None:
        """Replace a citizen, so that copies become voters, leaders and donors, too."""
        island = self._island
        leaving = self._random.choice(self._citizens())
        set_traps = [self._set_trap("receiver"), self._set_trap("donor")]
        island.scale(_CITIZENS + 1, progress=False)
        self._count(set_traps)
        leaving_ids = [leaving] if leaving in self._citizens() else []
        island.scale(_CITIZENS, leaving=leaving_ids, progress=False)

    def _set_trap(self, work: str) -> Trap:
        return Trap(work, self._random.choice(POINTS[work]))

    def _count(self, set_traps: list[Trap]) -> None:
        names = [trap.name for trap in set_traps if trap.remove()]
        self._hits.update(names)
        typer.echo(f"{time.strftime('%X')} killed: {'; '.join(names) or 'nobody'}")

    def _citizens(self) -> list[str]:
        """Wait until the island is whole, and check that no citizen has failed by itself."""
        status = await_status(self._island, is_whole)
        assert not status.divergences, status.divergences
        assert not (errors := traps.logged_errors()), errors
        return sorted(citizen.id for citizen in status.citizens)

    @contextmanager
    def _load(self) -> Iterator[None]:
        ended = threading.Event()

        def transfer() -> None:
            self._transfers.extend(self._teller.transfer(self._accounts))

        def repeat(call) -> None:
            while not ended.wait(_PAUSE_S):
                call()

        with ThreadPoolExecutor() as threads:
            clients = [threads.submit(repeat, call) for call in (transfer, self._diarist.write)]
            try:
                yield
            finally:
                ended.set()
                for client in clients:
                    client.result()

    def _check(self) -> None:
        island = self._island
        checks = audit(self._accounts, self._transfers, SOON_S)
        assert all(check.good for check in checks), checks
        entries = self._diarist.check()

        def digests() -> set[str | None]:
            return {each.digest for each in island.status(digests=True, timeout_s=SOON_S).citizens}

        until(lambda: len(found := digests()) == 1 and None not in found, digests)
        self._citizens()
        island.shutdown()
        paths = files(self._storage, island.name)
        until(lambda: all(map(is_free, paths)))
        assert (faults := [fault(str(path)) for path in paths]) == [None] * _CITIZENS, faults
        results = "; ".join(f"{check.name}: {check.says}" for check in checks)
        typer.echo(f"{island.name} is exact. {entries:,} entries with keys; {results}")


def _missed(hits: Counter[str]) -> list[str]:
    return [work for work in POINTS if not any(name.startswith(work) for name in hits)]


def main(
    seconds: Annotated[float, typer.Argument(min=1, help="The time until the last checks.")],
    seed: Annotated[int, typer.Option(help="Chooses the calls and the points.")] = 0,
) -> None:
    """Check that the results are exact, the digests equal, and the files sound."""
    warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    hits = Counter[str]()
    islands = math.ceil(seconds / ISLAND_S)
    with TemporaryDirectory(prefix="state-file-kills-", ignore_cleanup_errors=True) as folder:
        os.environ[traps.FOLDER] = folder
        os.environ["WORKER_PATCH"] = f"{traps.__name__}:patch_workers"
        # On a busy machine, a worker can fail to start. Ray would notice that after a minute.
        os.environ.setdefault("RAY_worker_register_timeout_seconds", "20")
        with lean_ray():
            began = time.monotonic()
            for number in range(1, islands + 1):
                chaos = Chaos(f"island-{number}", Path(folder, "files"), seed + number, hits)
                chaos.run(began + seconds * number / islands)
    for name, count in sorted(hits.items()):
        typer.echo(f"{count:5,} killed: {name}")
    assert not _missed(hits), f"no kill has hit: {_missed(hits)}"


if __name__ == "__main__":
    typer.run(main)
