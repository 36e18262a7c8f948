"""`python -m tests.island.outages [--rounds N]`: kills all processes of a stored island, often.

Meanwhile a client increments a counter. Each answer must be one more than the one before, so
nothing that was acknowledged is lost, and nothing is counted twice. A round ends at a random
moment: while calls are answered, or while processes are still starting.

With `--transfers`, clients make the transfers of `paxos-ray chaos` between durable actors instead,
with their workflows, and the hosts are killed, too. After every third kill Ray restarts the island,
and after the others it is launched again. The class of the actors is deployed only once.
"""

import os
import random
import signal
import sys
import threading
import time
import uuid
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import ray
import typer
from ray._private.state import actors as actor_table

import paxos_ray
from paxos_ray.chaos import Check, kill
from paxos_ray.chaos.accounts import Teller
from paxos_ray.chaos.errors import FaultSkipped
from paxos_ray.chaos.random_calls import Transfer
from paxos_ray.chaos.reviews import ReviewedAccount, audit
from paxos_ray.transport.ray_calls import find_named, names
from paxos_ray.wire.settings import HOST
from tests.island.load import Load
from tests.support.crash import crash
from tests.support.soon import PAUSE_S, SOON_S, until

_ACTORS = (b"CitizenActor", b"Coordinator", b"Deputy")
_TELLERS = 4


def main(
    rounds: Annotated[int, typer.Option(min=1)] = 200,
    seed: Annotated[int, typer.Option(help="Chooses the moments.")] = 0,
    most_s: Annotated[float, typer.Option(help="The longest round, in seconds.")] = 6.0,
    transfers: Annotated[bool, typer.Option(help="Use durable actors, not a counter.")] = False,
) -> None:
    """Kill all processes of a stored island in each round."""
    warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    os.environ["PAXOS_RAY_OUTAGES"] = mark = uuid.uuid4().hex  # Ray's processes inherit it
    ray.init(address="local", include_dashboard=False, logging_level="ERROR", log_to_driver=False)
    luck, began, started = random.Random(seed), time.monotonic(), 0
    with TemporaryDirectory(prefix="outages-") as folder:
        if transfers:
            checks = transfer_through_outages("outages", folder, rounds, seed, most_s)
            paxos_ray.attach("outages").shutdown()
            typer.echo(f"{rounds} rounds in {time.monotonic() - began:.0f} s")
            for check in checks:
                typer.echo(f"{'good' if check.good else 'BAD'}: {check.name}: {check.says}")
                for wrong in check.wrong:
                    typer.echo(f"    {wrong}")
            raise typer.Exit(0 if all(check.good for check in checks) else 1)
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


def transfer_through_outages(
    name: str, folder: str, rounds: int, seed: int, most_s: float
) -> list[Check]:
    """Launch a stored island, and kill all its processes in each round, while clients make
    transfers. Returns the checks of the accounts."""
    luck, transfers = random.Random(seed), []
    tellers = [Teller(str(number), seed) for number in range(_TELLERS)]
    island = paxos_ray.launch(name, storage=folder, progress=False)
    island.actors("accounts", ReviewedAccount, progress=False)
    with ExitStack() as load:
        for number in range(1, rounds + 1):
            is_restarting = number % 3 == 2
            if not is_restarting:
                load.enter_context(transferring(island, tellers, transfers))
            if not is_restarting or luck.random() < 0.5:
                await_receipt(transfers)
            time.sleep(luck.random() * most_s)
            kill_actors(name)
            typer.echo(f"round {number}: killed after {len(transfers):,} transfers")
            if number % 3 != 1 or number == rounds:
                crash(name)
                load.close()
                island = paxos_ray.launch(name, storage=folder, progress=False)
                await_hosts(island)
    checks = audit(island.actors("accounts"), transfers, SOON_S)
    assert island.settled(SOON_S).shaped
    return checks


def kill_actors(island: str) -> None:
    """Kill the processes of all actors of an island at once."""
    actors = filter(None, (find_named(name, island) for name in names(island)))
    for entry in [actor_table(actor._actor_id.hex()) for actor in actors]:
        if entry["State"] == "ALIVE":
            with suppress(FaultSkipped):
                kill(entry["Pid"])


def await_receipt(transfers: list[Transfer]) -> None:
    """Wait until a transfer that begins from now on is acknowledged."""
    seen, now = len(transfers), time.monotonic_ns()
    until(lambda: any(each.receipt and each.began > now for each in transfers[seen:]))


def await_hosts(island: paxos_ray.Island) -> None:
    """Wait until living hosts serve, and have delivered the credits that waited. No actor is called
    meanwhile, since a call would ask the coordinator for hosts."""

    def are_back() -> bool:
        status = island.actors("accounts").status()
        living = {HOST + host.id for host in status.hosts} <= set(names(island.name))
        return status.settled and living and not status.waiting

    until(are_back)


@contextmanager
def transferring(
    island: paxos_ray.Island, tellers: list[Teller], transfers: list[Transfer]
) -> Iterator[None]:
    """A context in which each teller adds transfers. It ends the island's client, as the loss of
    the cluster would."""
    accounts, ended = island.actors("accounts"), threading.Event()

    def work(teller: Teller) -> None:
        with suppress(paxos_ray.IslandShutDown):
            while not ended.wait(PAUSE_S):
                for transfer in teller.transfer(accounts):
                    transfers.append(transfer)  # noqa: PERF402 - also those before an error

    with ThreadPoolExecutor(len(tellers)) as threads:
        working = [threads.submit(work, teller) for teller in tellers]
        try:
            yield
        finally:
            ended.set()
            island._client.close(paxos_ray.IslandShutDown("the cluster is lost"))
    for each in working:
        each.result()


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
