"""Draws the source of a workflow from asyncio's vocabulary, for `drawn_workflows`.

The workflow has *parts*: its first call, each continuation, and each child is one. The source has
no loop around a step, so each step has a label of its own.
"""

from itertools import count
from random import Random
from textwrap import indent
from typing import NamedTuple

from tests.durable.effect_ledger import Site

DAY_S = 86_400
SIGNALS = ("a", "b")
RECORDS = ("Order", "Model", "Stamped")
"""The classes of arguments that are not frozen, so only their order tells such steps apart."""

_PRELUDE = """
import asyncio
import sys
import uuid
from array import array
from contextlib import suppress
from dataclasses import dataclass

import pydantic

import paxos_ray
from paxos_ray import context, step

def ledger(): return sys.modules["tests.durable.effect_ledger"].ledgers[LEDGER]
def work(label): return ledger().work(label)
async def work_async(label): return await ledger().work_async(label)
def work_on(data): return work(data.tobytes().decode())
async def score(label): return check(label, await step(work_on, array("b", label.encode())))
def work_for(order): return work(order.label)
async def same(value): return value
def check(label, result): ledger().check_result(label, result)
def other(key): return context().island.actors("others")[key]

@dataclass
class Order:
    label: str

class Model(pydantic.BaseModel):
    label: str

class Stamped(pydantic.BaseModel):  # it differs in each replay
    label: str
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)

class Job:
    def __init__(self):
        self.taken = []
        self.payments = []
        self.migrations = []
        self.results = []
        self.items = paxos_ray.DurableList()

    def version(self): return VERSION

    def pay(self, label):
        self.payments.append(label)
        return label

    @paxos_ray.query
    def paid(self): return self.payments

    @paxos_ray.query(live=True)
    def progress(self): return self.results, list(self.items)

    def note(self, label, result):
        check(label, result)
        self.results.append(result)
        self.items.append(result)

    def take(self, *signals): ledger().take(self.taken, signals)

    @paxos_ray.workflow(pinned=PINNED)
    async def run(self, part):
        if PINNED:  # every other release does not fit
            context().island.counter("releases").increment.send(VERSION % 2)
        with ledger().running(part, self.taken):
            await getattr(self, part)()
        return part
"""


class Scope(NamedTuple):
    """Where a block is. If it `is_raced`, a timeout or a lost race may cancel it. The lists in
    `undone` get the labels of its steps: those of the cleanups that must wait for them."""

    part: str
    depth: int
    is_child: bool = False
    is_raced: bool = False
    undone: tuple[list[str], ...] = ()


class DrawnMethod:
    """The `sites` of a workflow's steps by their labels, and its source. It begins with the part
    `first`."""

    def __init__(self, random: Random) -> None:
        self.sites: dict[str, Site] = {}
        self._random = random
        self._numbers = count(1)
        self.parts: list[str] = []
        self.first = self._part(continuations=random.choice((0, 0, 0, 1, 2)))

    def source(self, ledger: str, version: int, is_pinned: bool = False) -> str:
        methods = indent("\n".join(self.parts), "    ")
        return (
            f"LEDGER = {ledger!r}\nVERSION = {version}\nPINNED = {is_pinned}\n{_PRELUDE}\n{methods}"
        )

    def _name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def _part(self, continuations: int = 0, is_child: bool = False) -> str:
        name = self._name("part")
        depth = 1 if is_child else self._random.randint(2, 3)
        scope = Scope(name, depth, is_child)
        body = self._step(scope) if is_child else self._block(scope)
        body += self._block(scope._replace(depth=1))
        if continuations:
            body += f"context().continue_as_new({self._part(continuations - 1)!r})\n"
        self.parts.append(_suite(f"async def {name}(self)", body))
        return name

    def _block(self, scope: Scope) -> str:
        if not scope.depth:
            leaves = [self._step] * 8 + [self._sleep, self._message, self._scores, self._finished]
            if not scope.is_child:
                leaves += [self._receive, self._receive, self._poll, self._child]
            return self._random.choice(leaves)(scope)
        kinds = (
            *(self._block, self._sequence, self._sequence, self._saga, self._saga, self._catch),
            *(self._gather, self._group, self._group, self._wait, self._as_completed),
            *(self._timeout, self._shield, self._timed_saga),
        )
        return self._random.choice(kinds)(scope._replace(depth=scope.depth - 1))

    # -- leaves ---------------------------------------------------------------------------------

    def _site(self, scope: Scope, **traits: object) -> str:
        label = self._name("s")
        self.sites[label] = Site(scope.part, **traits)
        return label

    def _step(
        self,
        scope: Scope,
        undoes: tuple[str, ...] = (),
        is_undo: bool = False,
        times_out: bool = False,
    ) -> str:
        random = self._random
        others = "lambda", "coroutine", "to_thread", "call", *RECORDS
        kind = random.choice(("thread",) * 4 + others)
        if kind == "call":
            label = self._site(scope, kind=kind, pays="only")
            return _checked(label, f"step.options(key={label!r})(other('bank').pay, {label!r})")
        is_slow = times_out or random.random() < 0.5
        options = {"attempts": random.choice((1, 1, 3))}
        if is_undo:
            options["undo"] = True
        if times_out or (is_slow and random.random() < 0.15):
            options["timeout_s"] = 20
        options["grace_s"] = random.choice((30, 30, 1000 * DAY_S))
        label = self._site(
            scope,
            kind=kind,
            is_slow=is_slow,
            failures=random.choice((0, 0, 0, 0, 1, 1, 2)),
            pays=random.choice(("", "", "", "before", "after")) if kind == "thread" else "",
            asks=kind == "thread" and random.random() < 0.2,
            has_timeout="timeout_s" in options,
            grace_s=options["grace_s"],
            undoes=undoes,
            is_undo=is_undo,
        )
        if is_slow or random.random() < 0.2:  # `advance` knows a hanging step by its name
            options["key"] = label
        if "timeout_s" not in options:
            for labels in scope.undone:
                labels.append(label)
        call = {
            "thread": f"work, {label!r}",
            "lambda": f"lambda: work({label!r})",
            "coroutine": f"work_async, {label!r}",
            "to_thread": f"asyncio.to_thread, work, {label!r}",
            **{record: f"work_for, {record}(label={label!r})" for record in RECORDS},
        }[kind]
        listed = ", ".join(f"{name}={value!r}" for name, value in options.items())
        return f"ledger().ask({label!r})\n" + _checked(label, f"step.options({listed})({call})")

    def _scores(self, scope: Scope) -> str:
        labels = [self._site(scope, kind="thread") for _ in range(3)]
        return f"for each in asyncio.as_completed(map(score, {labels})): await each\n"

    def _finished(self, scope: Scope) -> str:
        """The order of futures that have finished decides that of some steps."""
        labels = [self._site(scope, kind="thread") for _ in range(3)]
        gathers, label = self._name("gathers"), self._name("label")
        source = f"{gathers} = [asyncio.gather(same(each)) for each in {labels}]\n"
        source += f"await asyncio.wait({gathers})\n"
        body = f"({label},) = await each\n"
        call = f"step(work_for, {self._random.choice(RECORDS)}(label={label}))"
        body += f"check({label}, await {call})\n"
        return source + _suite(f"for each in asyncio.as_completed({gathers})", body)

    def _message(self, scope: Scope) -> str:
        return f"other('bank').pay.send({self._site(scope, kind='message', pays='only')!r})\n"

    def _sleep(self, _: Scope) -> str:
        return f"await asyncio.sleep({self._seconds()})\n"

    def _receive(self, _: Scope) -> str:
        name = self._random.choice(SIGNALS)
        return self._random.choice(
            (
                f"self.take(await context().receive({name!r}))\n",
                f"self.take(*context().receive_all({name!r}))\n",
                _suite(
                    "with suppress(TimeoutError)",
                    f"self.take(await asyncio.wait_for(context().receive({name!r}), 5))\n",
                ),
            )
        )

    def _poll(self, _: Scope) -> str:
        """It leaves a task behind in `receive` whenever its time is up."""
        task = f"asyncio.create_task(context().receive({self._random.choice(SIGNALS)!r}))"
        body = f"done, _ = await asyncio.wait([{task}], timeout={self._seconds()})\n"
        body += "self.take(*[each.result() for each in done])\n"
        return _suite("for _ in range(2)", body)

    def _child(self, scope: Scope) -> str:
        part = self._part(is_child=True)
        label = self._site(scope, kind="child")
        caller = f"step.options(key={label!r}, attempts={self._random.choice((1, 1, 3))})"
        if self._random.random() < 0.5:
            return _checked(part, f"{caller}(other({part!r}).run, {part!r})")
        start = f"{label} = other({part!r}).run.start({part!r})\n"
        return start + self._sleep(scope) + _checked(part, f"{caller}({label}.result)")

    def _seconds(self) -> int:
        return self._random.choice((1, 5, 20, 3_600, 2 * DAY_S))

    # -- blocks of blocks -----------------------------------------------------------------------

    def _branches(self, scope: Scope, most: int = 3) -> tuple[str, list[str]]:
        """The definitions of some coroutine functions, and their calls."""
        names = [self._name("branch") for _ in range(self._random.randint(min(2, most), most))]
        functions = [_suite(f"async def {name}()", self._block(scope)) for name in names]
        return "".join(functions), [f"{name}()" for name in names]

    def _sequence(self, scope: Scope) -> str:
        return self._block(scope) + self._block(scope)

    def _saga(self, scope: Scope) -> str:
        labels: list[str] = []
        undone = scope.undone if scope.is_raced else (*scope.undone, labels)
        work = self._random.choice((self._block, self._group))
        body = _suite("try", work(scope._replace(undone=undone)))
        cleanup = self._step(scope, undoes=tuple(labels), is_undo=self._random.random() < 0.3)
        if self._random.random() < 0.3:
            return body + _suite("finally", cleanup)
        return body + _suite("except (Exception, asyncio.CancelledError)", cleanup + "raise\n")

    def _timed_saga(self, scope: Scope) -> str:
        """Only an undo waits for the steps that these leave running."""
        way = self._random.choice(("timeout_s", "timeout", "gather"))
        if way == "timeout_s":
            work = self._step(scope, times_out=True)
        else:
            work = self._timeout(scope) if way == "timeout" else self._gather(scope)
        return _suite("try", work) + _suite("finally", self._step(scope, is_undo=True))

    def _catch(self, scope: Scope) -> str:
        caught = self._random.choice(("Exception", "(Exception, asyncio.CancelledError)"))
        body = _suite("try", self._block(scope))
        return body + _suite(f"except {caught} as error", "ledger().check_error(error)\n")

    def _gather(self, scope: Scope) -> str:
        if self._random.random() < 0.3:
            functions, calls = self._branches(scope)
            gather = f"await asyncio.gather({', '.join(calls)}, return_exceptions=True)"
            return functions + f"for each in {gather}: ledger().check_error(each)\n"
        functions, calls = self._branches(scope._replace(undone=()))  # an error leaves the others
        return functions + f"await asyncio.gather({', '.join(calls)})\n"

    def _group(self, scope: Scope) -> str:
        functions, calls = self._branches(scope)
        group = self._name("group")
        body = "".join(f"{group}.create_task({call})\n" for call in calls[1:])
        body += self._random.choice((f"{group}.create_task({calls[0]})\n", f"await {calls[0]}\n"))
        return functions + _suite(f"async with asyncio.TaskGroup() as {group}", body)

    def _wait(self, scope: Scope) -> str:
        functions, calls = self._branches(scope._replace(is_raced=True, undone=()))
        until = self._random.choice(
            ("return_when='FIRST_COMPLETED'", "return_when='FIRST_EXCEPTION'", "timeout=20")
        )
        tasks = f"map(asyncio.create_task, [{', '.join(calls)}])"
        source = f"{functions}done, pending = await asyncio.wait(list({tasks}), {until})\n"
        if self._random.random() < 0.7:
            source += "for each in pending: each.cancel()\n"
        return source + "for each in done: each.result()\n"

    def _as_completed(self, scope: Scope) -> str:
        functions, calls = self._branches(scope._replace(undone=()))
        if self._random.random() < 0.3:
            calls = [f"asyncio.gather({call})" for call in calls]
        return f"{functions}for each in asyncio.as_completed([{', '.join(calls)}]): await each\n"

    def _timeout(self, scope: Scope) -> str:
        scope = scope._replace(is_raced=True, undone=())
        if self._random.random() < 0.5:
            limited = _suite(f"async with asyncio.timeout({self._seconds()})", self._block(scope))
        else:
            limited, (call,) = self._branches(scope, most=1)
            limited += f"await asyncio.wait_for({call}, {self._seconds()})\n"
        return _suite("with suppress(TimeoutError)", limited)

    def _shield(self, scope: Scope) -> str:
        function, (call,) = self._branches(scope._replace(undone=()), most=1)
        return f"{function}await asyncio.shield({call})\n"


def _suite(header: str, body: str) -> str:
    return f"{header}:\n{indent(body, '    ')}"


def _checked(label: str, step: str) -> str:
    return f"self.note({label!r}, await {step})\n"
