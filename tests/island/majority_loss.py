"""Takes the majority from an island on Ray."""

import os
import signal

from paxos_ray import Counter, Island, NoQuorum, TimedOut
from tests.support.soon import SOON_S, await_status, is_whole
from tests.support.suspend import suspend


def citizens(island: Island) -> dict[str, int]:
    """The pid of each citizen by its id, in the order of their seats."""
    status = await_status(island, is_whole)
    assert all(citizen.pid is not None for citizen in status.citizens)
    return {citizen.id: citizen.pid or 0 for citizen in status.citizens}


def kill_but(island: Island, *left: int) -> list[str]:
    """Kill all citizens at once except those in the seats `left`, and return the ids of these. They
    are suspended meanwhile, so that no dead citizen is replaced before all are dead."""
    pids = list(citizens(island).items())
    for seat in left:
        suspend(pids[seat][1])
    for seat, (_, pid) in enumerate(pids):
        if seat not in left:
            os.kill(pid, signal.SIGKILL)
    for seat in left:
        os.kill(pids[seat][1], signal.SIGCONT)
    return [pids[seat][0] for seat in left]


def await_lost(counter: Counter) -> None:
    last_error: Exception | None = None
    while not isinstance(last_error, NoQuorum):
        try:
            counter.value(timeout_s=SOON_S)
        except TimedOut as lack:
            last_error = lack
