"""The actors that run generated programs, using only the public API.

A program has no races. Code that runs concurrently gets its own *scope*, which is a set of targets,
and shares only the "total" counter. Each method and workflow runs on its own actor.
"""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any

import paxos_ray
from paxos_ray import step
from tests.durable.reruns.programs import (
    Abandon,
    Awaited,
    Body,
    Call,
    Child,
    Compensated,
    Counted,
    Detached,
    Gather,
    Gauged,
    Offer,
    Refill,
    Reserve,
    Send,
    Start,
    Statement,
    Step,
    Threads,
    Undone,
    Withdraw,
    Write,
)
from tests.durable.reruns.trials import Trial

GROUPS = "even", "odd"
"""Workers alternate between two groups by depth, so that a callee can outlive its caller."""

DETACHED = "detached"
"""In place of a group, the processes of all detached steps."""

ACCOUNTS = "accounts"
ATTEMPTS = 5

TARGETS = {
    "account": "account",
    "counter": "counter",
    "list": "list",
    "map": "map",
    "queue": "queue",
    "total": "counter",
    # Each of these belongs to one type of statement.
    "bookings": "map",
    "card": "account",
    "errors": "counter",
    "gauge": "counter",
    "rows": "queue",
    "tray": "queue",
}
"""The kind of each target."""

_ANSWERING = {"append", "deposit", "increment"}  # an overwrite's result may differ in a rerun
_BOOKING_S = 0.05  # enough for an undo that does not wait to overtake the booking


class Overdrawn(Exception):
    pass


class Account:
    def __init__(self):
        self.balance = 0

    def deposit(self, amount):
        self.balance += amount
        return self.balance

    def withdraw(self, amount):
        if amount > self.balance:
            raise Overdrawn(amount)
        self.balance -= amount

    @paxos_ray.query
    def read(self):
        return self.balance


@dataclass(frozen=True)
class Frame:
    """Where a statement runs. It is the same in every attempt."""

    trial: Trial
    path: str = "0"
    scope: str = "0"
    depth: int = 0
    in_step: bool = False
    is_detached: bool = False
    is_retried: bool = True  # whether anything repeats this code after an error
    step_attempts: int = ATTEMPTS

    @property
    def group(self) -> str:
        return GROUPS[self.depth % len(GROUPS)]

    @property
    def key(self) -> str:
        return f"{self.trial.name} {self.path}"

    def at(self, index: int) -> Frame:
        return replace(self, path=f"{self.path}.{index}")

    def for_callee(self, statement: Statement) -> Frame:
        is_awaited = isinstance(statement, Call | Child)
        return Frame(
            self.trial,
            self.path,
            self.scope if is_awaited else self.path,
            self.depth + 1,
            is_retried=self.is_retried or not isinstance(statement, Call),
        )

    def point(self, label: str, *, can_raise: bool = True) -> None:
        """Mark a place where a fault can strike."""
        point = f"{self.path} {label}"
        victim = DETACHED if self.is_detached else self.group
        self.trial.note("point", point, victim, can_raise and self.is_retried)
        self.trial.reach(point)

    def worker(self) -> Any:
        return paxos_ray.context().island.actors(self.group)[self.key]

    def handle(self, target: str, scope: str | None = None) -> Any:
        scope = "all" if target == "total" else scope or self.scope
        self.trial.note("target", target, scope)
        return handle_of(paxos_ray.context().island, self.trial, target, scope)


def handle_of(island: Any, trial: Trial, target: str, scope: str) -> Any:
    name, kind = f"{trial.name} {scope} {target}", TARGETS[target]
    return island.actors(ACCOUNTS)[name] if kind == "account" else getattr(island, kind)(name)


class Worker:
    def __init__(self):
        self.results = []

    def method(self, body, frame):
        frame.trial.note("worker", frame.group, frame.path)
        self.results.append(run_body(body, frame))
        return self.results

    @paxos_ray.workflow
    async def flow(self, body, frame):
        frame.trial.note("worker", frame.group, frame.path)
        self.results.append(await run_flow_body(body, frame))
        return self.results

    @paxos_ray.workflow
    async def booking(self, frame):
        await step.options(attempts=ATTEMPTS)(book, frame)

    @paxos_ray.query
    def read(self):
        return self.results


# -- in methods and steps -----------------------------------------------------------------------


def run_body(body: Body, frame: Frame) -> list[Any]:
    results = []
    for index, statement in enumerate(body):
        results.append(run(statement, frame.at(index)))
        frame.at(index).point("done")
    return results


def run(statement: Statement, frame: Frame) -> Any:
    """Run a statement, and return the part of its result that no fault may change."""
    match statement:
        case Write(target, method, args):
            return _comparable(statement, attrgetter(method)(frame.handle(target))(*args))
        case Threads(write):
            _run_threads(write, frame)
        case Awaited(write):
            asyncio.run(_await_twice(write, frame))
        case Withdraw(amount):
            _withdraw(amount, frame)
        case Offer(item, fix):
            _offer(item, fix, frame)
        case Refill():
            _refill(frame)
        case Compensated(body):
            return _run_compensated(body, frame)
        case Counted(body):
            return _run_counted(body, frame)
        case Gauged(body):
            return _run_gauged(body, frame)
        case Call() | Child() | Send() | Start():
            function, args = _invocation(statement, frame)
            result = function(*args)
            return result if isinstance(statement, Call | Child) else None
        case _:
            raise TypeError(f"a method or step cannot run {statement}")
    return None


def _comparable(write: Write, result: Any) -> Any:
    return result if write.method in _ANSWERING and write.target != "total" else None


def _invocation(statement: Any, frame: Frame) -> tuple[Any, tuple[Body, Frame]]:
    callee = frame.for_callee(statement)
    worker = callee.worker()
    functions = {
        Call: worker.method,
        Child: worker.flow,
        Send: worker.method.send,
        Start: worker.flow.start,
    }
    return functions[type(statement)], (statement.body, callee)


def _run_threads(write: Write, frame: Frame) -> None:
    handle = frame.handle(write.target)

    def work(number: int) -> None:
        getattr(handle, write.method)(*write.args)
        if number == 0:
            frame.point("in a thread")

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(work, range(2)))


async def _await_twice(write: Write, frame: Frame) -> None:
    method = getattr(frame.handle(write.target), write.method)
    await asyncio.gather(method.remote(*write.args), method.remote(*write.args))


def _withdraw(amount: int, frame: Frame) -> None:
    account = frame.handle("account")
    try:
        account.withdraw(amount)
        return
    except Overdrawn:
        frame.point("refused")
        account.deposit(amount)
    frame.point("fixed")
    account.withdraw(amount)


def _offer(item: int, fix: str, frame: Frame) -> None:
    tray = frame.handle("tray")
    try:
        tray.offer(item)
        return
    except paxos_ray.QueueFull:
        frame.point("refused")
        if fix == "clear":
            tray.clear()
        else:
            tray.resize(None)
    frame.point("fixed")
    tray.offer(item)


def _refill(frame: Frame) -> None:
    is_early = any(each.point == f"{frame.path} done" for each in frame.trial.pending_faults())
    queue = frame.handle("rows", frame.path)
    queue.clear()
    frame.point("cleared")
    queue.put_many(["a"] if is_early else ["a", "b"])


def _run_compensated(body: Body, frame: Frame) -> list[Any]:
    card = frame.handle("card", frame.path)
    card.deposit(100)
    try:
        frame.point("charged")
        return run_body(body, frame)
    except ConnectionError:
        card.deposit(-100)
        frame.trial.note("refund", "step" if frame.in_step else "method")
        frame.point("refunded", can_raise=False)
        raise


def _run_counted(body: Body, frame: Frame) -> list[Any]:
    errors = frame.handle("errors", frame.path)
    try:
        return run_body(body, frame)
    except ConnectionError:
        errors.increment()
        frame.trial.note("error", frame.path)
        frame.point("counted", can_raise=False)
        raise


def _run_gauged(body: Body, frame: Frame) -> list[Any]:
    gauge = frame.handle("gauge")
    gauge.increment(1)
    try:
        frame.point("raised")
        return run_body(body, frame)
    finally:
        gauge.increment(-1)
        frame.point("lowered", can_raise=False)


# -- in workflows -------------------------------------------------------------------------------


async def run_flow_body(body: Body, frame: Frame) -> list[Any]:
    results = []
    for index, statement in enumerate(body):
        results.append(await run_flow(statement, frame.at(index)))
        frame.at(index).point("recorded", can_raise=False)
    return results


async def run_flow(statement: Statement, frame: Frame) -> Any:
    retried = step.options(attempts=frame.step_attempts, retry_on=ConnectionError, pause_s=0)
    match statement:
        case Step(body):
            return await retried(run_body, body, replace(frame, in_step=True))
        case Detached(body):
            frame = replace(frame, in_step=True, is_detached=True)
            return await retried.options(detached=True)(run_body, body, frame)
        case Write(target, method, args):
            result = await retried(attrgetter(method)(frame.handle(target)), *args)
            return _comparable(statement, result)
        case Call() | Child():
            function, args = _invocation(statement, frame)
            return await retried(function, *args)
        case Send() | Start():
            return run(statement, frame)
        case Gather(body):
            frames = [replace(frame.at(i), scope=frame.at(i).path) for i in range(len(body))]
            return await asyncio.gather(*map(run_flow, body, frames))
        case Undone(body):
            await retried(pay, frame, 100)
            results = await run_flow_body(body, frame)
            await retried.options(undo=True)(pay, frame, -100)
            return results
        case Abandon(by):
            await _abandon(by, frame, retried)
        case Reserve():
            await _reserve(frame)
        case _:
            raise TypeError(f"a workflow cannot run {statement}")
    return None


def pay(frame: Frame, amount: int) -> None:
    frame.handle("card", frame.path).deposit(amount)
    frame.point(f"paid {amount}")


async def _reserve(frame: Frame) -> None:
    name = f"reserve {frame.path}"
    try:
        await step.options(key=name, name=name)(pay, frame, 100)
    except ConnectionError:
        await step.options(undo=True)(frame.handle("card", frame.path).deposit, -100)
        raise LookupError(name) from None


async def _abandon(by: str, frame: Frame, retried: Any) -> None:
    callee = frame.for_callee(Child(()))
    undo = retried.options(undo=True)
    if by == "cancel":
        child = callee.worker().booking.start(callee)
        await retried(await_booking, frame)
        await undo(child.cancel)
    else:
        await retried(give_up, frame, callee)
    await undo(frame.handle("bookings").delete, frame.path)


def book(frame: Frame) -> None:
    frame.trial.note("booking", frame.path)
    time.sleep(_BOOKING_S)
    frame.point("booking")
    frame.handle("bookings").put(frame.path, "booked")
    frame.point("booked")


def await_booking(frame: Frame) -> None:
    while (frame.path,) not in frame.trial.notes("booking"):
        time.sleep(0.002)


def give_up(frame: Frame, callee: Frame) -> None:
    child = callee.worker().booking.start(callee)
    await_booking(frame)
    with suppress(paxos_ray.TimedOut):
        child.result(timeout_s=0.005)
    frame.point("gave up")
