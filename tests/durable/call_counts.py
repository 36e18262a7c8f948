"""Counts the package's Python calls in each case, and prints them as JSON: see `call_budgets`."""

import argparse
import faulthandler
import itertools
import json
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, NamedTuple

import paxos_ray
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.system.frames import profiling
from tests.durable.lockstep import Lockstep

PACKAGE = f"{Path(paxos_ray.__file__).parent}/"
PIPELINED_ACTORS = 100


def echo(number: int) -> int:
    return number


class Tally:
    def __init__(self) -> None:
        self.total = 0

    def add(self, number: int) -> int:
        self.total += number
        return self.total

    def hop(self, left: int) -> None:
        if left:
            paxos_ray.context().actors[left % 2].hop.send(left - 1)


class Job:
    @paxos_ray.workflow
    async def chain(self, steps: int) -> None:
        for number in range(steps):
            await paxos_ray.step(echo, number)


class Case(NamedTuple):
    """`work(size)` does something `size` times. What `work(0)` does is not counted."""

    work: Callable[[int], object]
    size: int = 1


def cases_on(island: Any) -> dict[str, Case]:
    tallies, jobs = island.actors("tallies", Tally, hosts=1), island.actors("jobs", Job, hosts=1)
    tally, job = tallies[0], jobs[0]

    keys = itertools.count(10)

    def new_job() -> Any:
        return jobs[next(keys)]

    def pipeline(calls: int) -> None:
        for response in [tallies[n % PIPELINED_ACTORS].add.remote(1) for n in range(calls)]:
            response.result()

    return {
        "call": Case(lambda size: [tally.add(1) for _ in range(size)]),
        "pipelined_call": Case(pipeline, 500),
        "message": Case(lambda size: [tally.add.send(1) for _ in range(size)]),
        "message_between_actors": Case(lambda size: tally.hop.send(size), 4),
        "step": Case(lambda size: job.chain(1 + size), 4),
        "started_run": Case(lambda size: [job.chain.start(0).result() for _ in range(size)]),
        "lone_run": Case(lambda size: [new_job().chain.start(1).result() for _ in range(size)]),
    }


class Call(NamedTuple):
    party: str
    function: str
    depth: int


def calls_of(lockstep: Lockstep, work: Callable[[], object]) -> list[Call]:
    """The calls of `work`, and of all that follows from it. A generator or a coroutine counts once,
    since versions of Python differ in how often they resume it."""
    calls = []
    stack: list[str | None] = []  # the party of each frame of the package

    def note(frame: FrameType, event: str, _: object) -> None:
        if event in ("call", "return") and (function := _name_of(frame.f_code)):
            if event == "return":
                stack.pop()
                return
            party = lockstep.acting and lockstep.acting.name
            if party and frame.f_trace_lines:
                calls.append(Call(party, function, stack.count(party)))
            frame.f_trace_lines = False  # marks the frame as seen
            stack.append(party)

    with profiling(note):
        work()
        lockstep.settle()
    return calls


def _name_of(code: CodeType) -> str | None:
    file = code.co_filename.removeprefix(PACKAGE)
    if file == code.co_filename or file.startswith(("testing/", "local/")):
        return None
    if (file, code.co_name) == ("system/frames.py", "profiling"):  # entered before the count began
        return None
    return f"{file}:{code.co_qualname}"


def _warm_up(lockstep: Lockstep, case: Case) -> None:
    """Load the actors, fill the caches, and let `calls_of` see the coroutines that stay."""
    for _ in range(6):
        calls_of(lockstep, partial(case.work, case.size))


def count(lockstep: Lockstep, case: Case) -> dict[str, dict[str, float]]:
    """For each party, how often it calls each function when the case's work is done once."""
    _warm_up(lockstep, case)
    totals = Counter(call[:2] for call in calls_of(lockstep, partial(case.work, case.size)))
    totals.subtract(call[:2] for call in calls_of(lockstep, partial(case.work, 0)))
    counts: dict[str, dict[str, float]] = {"caller": {}, "host": {}, "store": {}}
    for (party, function), total in totals.items():
        if total:
            counts[party][function] = total / case.size
    return counts


def trace(lockstep: Lockstep, case: Case) -> None:
    """Print the tree of a case's calls."""
    _warm_up(lockstep, case)
    for party, function, depth in calls_of(lockstep, partial(case.work, case.size)):
        print(f"{party:7}{'  ' * depth}{function}")  # noqa: T201


def add_call_to_each_turn() -> None:
    """Wrap the function that runs turns, as if that had been done in its module."""
    run = Runner.run

    def wrapper(*arguments: Any) -> Any:
        return run(*arguments)

    wrapper.__code__ = wrapper.__code__.replace(co_filename=run.__code__.co_filename)
    Runner.run = wrapper


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trace")
    parser.add_argument("--add-call", action="store_true")
    options = parser.parse_args()
    faulthandler.dump_traceback_later(120, exit=True)  # shows where a thread blocks
    if options.add_call:
        add_call_to_each_turn()
    lockstep = Lockstep()
    cases = cases_on(lockstep.island)
    if options.trace is None:
        print(json.dumps({name: count(lockstep, case) for name, case in cases.items()}))  # noqa: T201
    elif options.trace in cases:
        trace(lockstep, cases[options.trace])
    else:
        sys.exit(f"there is no case {options.trace!r}, but {', '.join(cases)}")


if __name__ == "__main__":
    main()
