"""A saga: a trip is either fully booked or fully cancelled, even if its host is killed.

    python examples/saga.py

The compensation is an ordinary `except` block. It runs if a part is sold out, the customer does not
pay within a day, or the run is cancelled. Its steps are marked as undo steps, so they wait for any
booking that is still in progress, even one that has timed out.
"""

import asyncio
import os
import signal
from pathlib import Path
from tempfile import TemporaryDirectory

import ray

import paxos_ray


class SoldOut(paxos_ray.DoNotRetry):
    """The part is sold out, so retrying would not help."""


def book(booking: Path) -> None:
    """Simulate a third-party service that stores bookings as files. The first attempt fails."""
    if paxos_ray.context().attempt == 1:
        raise ConnectionError("try again later")
    if booking.suffix == ".yacht":
        raise SoldOut("no yachts left")
    booking.touch()


def cancel(booking: Path) -> None:
    """Cancel a booking. Like `book`, this is idempotent."""
    booking.unlink(missing_ok=True)


class Trip:
    """A durable actor for each customer."""

    @paxos_ray.workflow
    async def arrange(self, folder: Path, *parts: str) -> str:
        """Book all parts and wait for payment."""
        context, step = paxos_ray.context(), paxos_ray.step.options(attempts=5, timeout_s=30)
        bookings: list[Path] = []
        try:
            for part in parts:
                # Record the booking first, because a failed step may still have made it.
                bookings.append(folder / f"{context.key}.{part}")
                await step(book, bookings[-1])
            context.emit("please pay")
            async with asyncio.timeout(86_400):
                return f"paid by {await context.receive('payment')}"
        except Exception, asyncio.CancelledError:
            for booking in reversed(bookings):
                await step.options(undo=True)(cancel, booking)
            raise


ray.init(include_dashboard=False)
island = paxos_ray.launch("travel", progress=False)
trips = island.actors("trips", Trip, hosts=1)

with TemporaryDirectory() as temporary:
    folder = Path(temporary)
    ann = trips["ann"].arrange.start(folder, "flight", "hotel")
    bob = trips["bob"].arrange.start(folder, "flight", "hotel")
    eve = trips["eve"].arrange.start(folder, "flight", "yacht")
    for run in (ann, bob):
        print(f"{run.key}: {next(run.follow()).value}")

    os.kill(trips.status().hosts[0].pid, signal.SIGKILL)
    ann.signal("payment", "card")
    bob.cancel()
    for run in (ann, bob, eve):
        try:
            outcome = run.result()
        except (SoldOut, paxos_ray.RunCancelled) as error:
            outcome = type(error).__name__
        print(f"{run.key}: {outcome}, after", *(step.name for step in run.steps()))
    print("bookings:", *sorted(path.name for path in folder.iterdir()))
island.shutdown()
