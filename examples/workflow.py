"""A workflow of Ray tasks that survives its driver, its host and a restart of the cluster.

    python examples/workflow.py

A trip is a durable actor, and each step is a message to itself. It books a flight and a hotel, and
cancels both unless it is paid in time. This program starts its own Ray, in order to restart it.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

import ray

import paxos_ray


@ray.remote(num_cpus=0)
def book(booking: Path, attempt: int) -> Path:
    """Stands for another company's service, where a booking is a file. The airline fails at first,
    and the hotel books but does not answer."""
    if booking.suffix == ".flight" and attempt == 1:
        raise ConnectionError("the airline is busy")
    if not booking.exists():
        booking.touch()
        time.sleep(600 if booking.suffix == ".hotel" else 0)
    return booking


@ray.remote(num_cpus=0)
def cancel(booking: Path) -> None:
    """Like `book`, this can safely be repeated."""
    booking.unlink(missing_ok=True)


class Trip:
    """The workflow. Each method is one step, whose outcome is never lost."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.bookings: list[Path] = []
        self.steps: list[str] = []

    async def reserve(self, part: str, *rest: str) -> None:
        """Book one part, and go on with the rest. If this raises, the message is tried again."""
        context = paxos_ray.context()
        booking = self.folder / f"{context.call_id}.{part}"  # the same in each run of this step
        self.bookings.append(await book.remote(booking, context.attempt))
        self.steps.append(f"{part} at attempt {context.attempt}")
        if rest:
            context.actors[context.key].reserve.send(*rest)
        else:
            context.after(timedelta(seconds=3), self._give_up, name="deadline")

    def pay(self) -> None:
        """Keep the bookings. Nobody does in this example."""
        if "cancelled" in self.steps:
            raise TimeoutError("it is too late")
        paxos_ray.context().cancel("deadline")
        self.steps.append("paid")

    async def _give_up(self) -> None:
        """The compensation."""
        while self.bookings:
            await cancel.remote(self.bookings.pop())
        self.steps.append("cancelled")

    @paxos_ray.query
    def history(self) -> list[str]:
        """The steps so far."""
        return self.steps


def start_cluster(folder: Path) -> paxos_ray.Island:
    """Start Ray, and the island from its files. A real one needs real disks, and `storage_sync`."""
    ray.init(address="local", include_dashboard=False)
    return paxos_ray.launch("travel", storage=folder / "island", storage_sync=False, progress=False)


def wait_until(condition: Callable[[], object]) -> None:
    """Poll."""
    while not condition():
        time.sleep(0.05)


if sys.argv[1:2] == ["drive"]:
    ray.init(address=sys.argv[2])
    trips = paxos_ray.attach("travel").actors("trips", Trip, args=(Path(sys.argv[3]),), hosts=1)
    trips["ann"].reserve.send("flight", "hotel")
    os.kill(os.getpid(), signal.SIGKILL)

with TemporaryDirectory() as temporary:
    folder = Path(temporary)
    island = start_cluster(folder)
    address = ray.get_runtime_context().gcs_address
    driver = subprocess.run([sys.executable, __file__, "drive", address, folder], check=False)
    print("the driver was killed:", driver.returncode == -signal.SIGKILL)

    trips = island.actors("trips")
    wait_until(lambda: any(folder.glob("*.hotel")))
    os.kill(trips.status().hosts[0].pid, signal.SIGKILL)
    wait_until(lambda: len(trips["ann"].history()) >= 2)
    print("the host was killed:", trips["ann"].history()[:2])
    print("bookings:", sorted(path.suffix for path in folder.glob("*.*")))

    ray.shutdown()  # ends all processes of the cluster, while the timer runs
    island = start_cluster(folder)
    wait_until(lambda: not any(folder.glob("*.*")))  # no program has called the trip
    print("the cluster was restarted:", island.actors("trips")["ann"].history()[2:])
    island.shutdown()
    ray.shutdown()
