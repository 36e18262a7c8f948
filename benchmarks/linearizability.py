"""Measures how long it takes to check a history that is known to be linearizable.

`python -m benchmarks.linearizability [mix ...]` prints the CPU seconds for histories with different
mixes of calls and shares of unknown outcomes.
"""

import sys
from collections.abc import Sequence
from heapq import heappop, heappush
from random import Random
from time import perf_counter, process_time

from paxos_ray.simulation.histories.history import CounterModel, Operation
from paxos_ray.simulation.histories.linearizability import TooManyOrders, check

CALLS = 10_000
CLIENTS = 10
UNKNOWN = 0.02
"""The fraction of calls with an unknown outcome. Half take effect, some of them late."""

LONG = 200
"""The maximum duration of a call. The client then pauses for up to a tenth as long."""

INCREMENTS = (1, 1, 2, 3)
"""The increment amounts, chosen with equal probability."""

MIXES = {
    "adds 1 to 3": INCREMENTS,
    "adds 1 to 3, takes 1": (*INCREMENTS, -1),
    "adds or takes 1": (1, -1),
    "adds or takes 1 to 3": (1, -1, 2, -2, 3, -3),
}

PARTS = (0.05, 0.02)

Call = tuple[str, tuple[int, ...]]


def history(
    seed: int = 0,
    calls: int = CALLS,
    clients: int = CLIENTS,
    unknown: float = UNKNOWN,
    increments: Sequence[int] = INCREMENTS,
) -> list[Operation]:
    """Generate a history of concurrent clients that call one counter.

    The calls are increments, reads, and compare-and-sets from the last value that the client saw.
    Each takes effect at some point between its start and its end.
    """
    random, model = Random(f"history {seed}"), CounterModel()
    state, seen = model.initial, [0] * clients
    # Events in time order: a client starts a call (None), or a call takes effect.
    agenda: list[tuple[int, int, int, Call | None]] = []
    operations: list[Operation] = []
    place_of: dict[int, tuple[int, int | None]] = {}
    for client in range(clients):
        heappush(agenda, (random.randrange(LONG), client, client, None))
    begun = clients
    while agenda:
        now, number, client, call = heappop(agenda)
        if call is None:
            if len(operations) == calls:
                continue
            call = _choose(random, seen[client], increments)
            lost = random.random() < unknown
            effect = now + 2 * random.randrange(LONG // 2) + 1
            returned = now + LONG + random.randrange(LONG // 2) * 2
            begun += 1
            place_of[begun] = (len(operations), None if lost else returned)
            name = f"client-{client}"
            operations.append(Operation(name, "counter", *call, now, None))
            if not lost or random.random() < 0.5:
                late = random.randrange(20 * LONG) if lost and random.random() < 0.5 else 0
                heappush(agenda, (effect + late, begun, client, call))
            heappush(agenda, (returned + random.randrange(LONG // 10) * 2, client, client, None))
            continue
        state, result = model.step(state, *call)
        place, until = place_of[number]
        if until is not None:
            seen[client] = state
            operations[place] = operations[place]._replace(returned=until, result=result)
    return operations


def _choose(random: Random, seen: int, increments: Sequence[int]) -> Call:
    drawn = random.random()
    if drawn < 0.5:
        return "increment", (random.choice(increments),)
    if drawn < 0.8:
        return "value", ()
    return "compare_and_set", (seen, seen + random.randrange(-5, 6))


def seconds(operations: list[Operation]) -> float:
    """Return the time to check the history, in seconds. Raises an error if it is rejected."""
    started = perf_counter()
    window = check(operations)
    took = perf_counter() - started
    if window is not None:
        raise RuntimeError(f"a linearizable history was rejected: {window}")
    return took


def with_wrong_read(operations: list[Operation]) -> list[Operation]:
    """Return a copy of the history in which a read near the end sees an impossible value."""
    reads = [each for each in operations if each.method == "value" and each.returned is not None]
    wrong = reads[len(reads) * 9 // 10]
    far = wrong._replace(result=wrong.result + 10 * len(operations))
    return [far if each is wrong else each for each in operations]


def _timed_verdict(operations: list[Operation]) -> str:
    started = process_time()
    try:
        verdict = "holds" if check(operations) is None else "refused"
    except TooManyOrders:
        verdict = "given up"
    return f"{verdict} {process_time() - started:.1f} s"


if __name__ == "__main__":
    for mix in sys.argv[1:] or MIXES:
        for part in PARTS:
            made = history(unknown=part, increments=MIXES[mix])
            right, wrong = _timed_verdict(made), _timed_verdict(with_wrong_read(made))
            verdicts = f"{right}; with a wrong read, {wrong}"
            sys.stdout.write(f"{mix}, {part:.1%} unknown: {verdicts}\n")
            sys.stdout.flush()
