"""The calls that events happen to: every wait of a handle, a write, an actor call and a run.

A `Use` is bound to one object. The caller runs `open` and `call`, and the test runs the rest with
its own handle.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import NamedTuple

import paxos_ray
from tests.modes import scripts, tallies
from tests.modes.declarations import (
    handle_classes,
    kind_of,
    main_write,
    open_handle,
    waits_of,
)
from tests.modes.styles import with_key
from tests.support.soon import SOON_S

DAY_S = 86_400

LEASE_MS = 10_000
"""The length of kept leases, which is well below `events.PROMPT_S`."""


class Request(NamedTuple):
    """The options of one call. `number` counts the calls that have taken effect before it."""

    number: int = 0
    timeout_s: float | None = None
    key: str | None = None


class Use:
    """One way to call an object, with what the manual promises about it."""

    can_wait = True
    """Whether the call waits between `prepare` and `allow`."""
    has_effect = True
    is_held = False
    """Whether the effect belongs to the session, and ends when `call` returns."""
    is_withdrawn = True
    """Whether a call has no effect if its caller stops waiting."""
    is_withdrawn_unanswered = True
    """Whether that is also true of a call that did not have to wait, but got no response."""
    takes_key = False
    grows = False
    """Whether a full island rejects the call."""
    has_timeout = True
    """Whether the call takes a `timeout_s` in a coroutine too."""
    has_waiters = False
    """Whether `waiters` counts the call while it waits."""
    is_kept = False
    """Whether the call takes a lease that is kept alive."""

    def __init__(self, name):
        self.name = name

    def open(self, island):
        raise NotImplementedError

    async def call(self, style, handle, request, body):
        """Make the call, await `body` with its result, and release what it returned."""
        raise NotImplementedError

    def prepare(self, handle):
        """Create the object, in a state in which the call must wait if it can."""

    def allow(self, handle):
        """Let one call proceed. Repeating this does no harm."""

    def serve(self, handle):
        """Do the other side's work for a call that was allowed. This is called repeatedly."""

    def effects(self, handle):
        """Return how many calls are in effect."""
        return 0

    def waiters(self, handle):
        return len(handle.waiters()) if self.has_waiters else 0

    def check(self, handle, number, result):
        """Check a call's result, while it is still in effect."""
        assert result is None


class Write(Use):
    """An object's main write. Its results and effects are those on a test island."""

    can_wait = has_timeout = is_withdrawn = is_withdrawn_unanswered = False
    takes_key = True

    def __init__(self, name, handle_class):
        super().__init__(name)
        self._handle_class = handle_class
        self._setup, self._calls, self._results, self._states = _write_reference(handle_class)
        self.grows = kind_of(handle_class) not in ("counter", "sequence")

    def open(self, island):
        return open_handle(island, self._handle_class, self.name)

    async def call(self, style, handle, request, body):
        name, arguments, _ = self._calls[request.number]
        method = with_key(getattr(handle, name), request.key)
        await body(await style.call(method, *arguments, timeout_s=request.timeout_s))

    def prepare(self, handle):
        scripts.play_blocking(handle, self._setup)

    def effects(self, handle):
        state = scripts.play_blocking(handle, scripts.queries_of(self._handle_class))
        return self._states.index(state) if state in self._states else state

    def check(self, handle, number, result):
        assert result == self._results[number]


@cache
def _write_reference(handle_class):
    """Return the setup, four calls, their results, and the state after 0 to 4 of them."""
    write, queries = main_write(handle_class), scripts.queries_of(handle_class)
    first, *calls = (scripts.Call(write.name, write.arguments(number)) for number in range(5))
    setup = [*scripts.configuration_of(handle_class), first]
    results = scripts.reference(handle_class, setup + calls)[len(setup) :]
    states = [
        scripts.reference(handle_class, setup + calls[:count] + queries)[-len(queries) :]
        for count in range(len(calls) + 1)
    ]
    assert all(states.count(state) == 1 for state in states), f"no query shows {write}"
    return setup, calls, results, states


class Grant(Use):
    """A wait for something that the session then holds. `wait` names the handle's method."""

    is_held = has_waiters = True
    release = "release"
    blocks = ("held", "leading", "taking")

    def __init__(self, name, wait, is_kept=False):
        super().__init__(name)
        self._wait = wait
        self.is_kept = is_kept

    def leases(self, handle):
        """Return a row for each grant, which includes when its lease ends."""
        return handle.holders()

    async def call(self, style, handle, request, body):
        options = {"timeout_s": request.timeout_s}
        if self.is_kept:
            options |= {"lease_ms": LEASE_MS, "keep_alive": True}
        if self._wait in self.blocks:
            await style.within(getattr(handle, self._wait)(**options), body)
        else:
            grant = await style.wait(handle, self._wait, **options)
            await body(grant)
            await style.call(getattr(handle, self.release), grant)


class LockGrant(Grant):
    def open(self, island):
        return island.lock(self.name)

    def prepare(self, handle):
        self._rivals = [handle.acquire(timeout_s=SOON_S)]

    def allow(self, handle):
        while self._rivals:
            getattr(handle, self.release)(self._rivals.pop())

    def tokens(self, handle):
        return [token for token, *_ in handle.holders()]

    def effects(self, handle):
        return len(set(self.tokens(handle)).difference(self._rivals))

    def check(self, handle, number, result):
        assert self.tokens(handle) == [result]
        assert result > getattr(self, "_last_token", 1), "fencing tokens must rise"
        self._last_token = result


class SemaphoreGrant(LockGrant):
    def open(self, island):
        return island.semaphore(self.name)

    def prepare(self, handle):
        handle.configure(1)
        super().prepare(handle)


class ElectionGrant(LockGrant):
    release = "resign"

    def open(self, island):
        return island.election(self.name)

    def prepare(self, handle):
        self._rivals = [handle.campaign(timeout_s=SOON_S)]

    def tokens(self, handle):
        return [] if (leader := handle.leader()) is None else [leader[0]]

    def waiters(self, handle):
        return len(handle.candidates())

    def leases(self, handle):
        return [handle.leader()]


class QueueUse(Use):
    def open(self, island):
        return island.queue(self.name)

    def prepare(self, handle):
        handle.configure(None)


class QueueGrant(QueueUse, Grant):
    release = "acknowledge"

    def allow(self, handle):
        if not handle.size():
            handle.put("job")

    def effects(self, handle):
        return handle.taken()

    def leases(self, handle):
        return handle.deliveries()

    def check(self, handle, number, result):
        assert result.value == "job"
        assert [delivery for delivery, *_ in handle.deliveries()] == [result.delivery]


class QueuePut(QueueUse):
    takes_key = grows = True
    is_withdrawn_unanswered = False

    async def call(self, style, handle, request, body):
        _, timeout_s, key = request
        await body(await style.wait(handle, "put", "job", timeout_s=timeout_s, once=key))

    def prepare(self, handle):
        handle.configure(1)
        handle.put("filler")

    def allow(self, handle):
        handle.resize(100)

    def effects(self, handle):
        return handle.size() - 1

    def check(self, handle, number, result):
        assert result == number + 2  # IDs start at 1, with the filler's


class QueueCall(QueueUse):
    takes_key = grows = True
    is_withdrawn = is_withdrawn_unanswered = False

    def __init__(self, name):
        super().__init__(name)
        self._answered = 0

    async def call(self, style, handle, request, body):
        number, timeout_s, key = request
        await body(await style.wait(handle, "call", number, timeout_s=timeout_s, once=key))

    def serve(self, handle):
        while handle.ready():
            job = handle.take(timeout_s=SOON_S)
            handle.answer(job, f"answer {job.value}")
            self._answered += 1

    def effects(self, handle):
        return handle.size() + self._answered

    def check(self, handle, number, result):
        assert result == f"answer {number}"


class QueueResult(QueueUse):
    has_effect = False

    async def call(self, style, handle, request, body):
        await body(await style.wait(handle, "result", self._request, timeout_s=request.timeout_s))

    def prepare(self, handle):
        self._request = handle.request("question", keep_ms=1000 * DAY_S)

    def allow(self, handle):
        if handle.ready():
            handle.answer(handle.take(timeout_s=SOON_S), "answer")

    def check(self, handle, number, result):
        assert result == "answer"


class QueueJoin(QueueUse):
    has_effect = False

    async def call(self, style, handle, request, body):
        await body(await style.wait(handle, "join", timeout_s=request.timeout_s))

    def prepare(self, handle):
        handle.put("job")

    def allow(self, handle):
        handle.clear()


class BarrierUse(Use):
    """The test is the second of two parties."""

    has_waiters = True

    def open(self, island):
        return island.barrier(self.name)

    def prepare(self, handle):
        handle.lift()

    def allow(self, handle):
        if not self._labels(handle).count("test"):
            handle.arrive(2, label="test")

    def waiters(self, handle):
        return self._labels(handle).count(None)

    def _labels(self, handle):
        return [label for _, label, _ in handle.waiting()]


class BarrierWait(BarrierUse):
    is_withdrawn_unanswered = False

    async def call(self, style, handle, request, body):
        await body(await style.wait(handle, "wait", 2, timeout_s=request.timeout_s))

    def effects(self, handle):
        return handle.opened()

    def check(self, handle, number, result):
        assert result == number + 1


class BarrierEnter(BarrierUse):
    is_held = True

    async def call(self, style, handle, request, body):
        inside = await style.wait(handle, "enter", 2, timeout_s=request.timeout_s)
        await body(inside)
        await style.wait(handle, "exit", inside)

    def effects(self, handle):
        return sum(len(handle.inside(index + 1)) for index in range(handle.opened()))

    def check(self, handle, number, result):
        assert [ticket for ticket, *_ in handle.inside(result.gathering)] == [result.ticket]


class BarrierGate(Use):
    has_effect = False

    def open(self, island):
        return island.barrier(self.name)

    async def call(self, style, handle, request, body):
        await body(await style.wait(handle, "pass_gate", timeout_s=request.timeout_s))

    def prepare(self, handle):
        handle.hold()

    def allow(self, handle):
        handle.lift()


class LimiterQuota(Use):
    has_waiters = True

    def open(self, island):
        return island.rate_limiter(self.name)

    async def call(self, style, handle, request, body):
        await body(await style.wait(handle, "acquire", timeout_s=request.timeout_s))

    def prepare(self, handle):
        handle.configure(1, DAY_S)
        handle.acquire(timeout_s=SOON_S)

    def allow(self, handle):
        handle.resize(100, DAY_S)

    def check(self, handle, number, result):
        assert isinstance(result, paxos_ray.RateGrant)

    def effects(self, handle):
        return sum(counted for _, counted, _ in handle.usage()) - 1


class LimiterNewKey(LimiterQuota):
    """A request with a key of its own, to a limiter that already has many."""

    grows = True
    KEYS = 1100

    async def call(self, style, handle, request, body):
        await body(await style.wait(handle, "acquire", key=f"new {request.number}"))

    def prepare(self, handle):
        handle.configure(1, DAY_S)
        for index in range(self.KEYS):
            handle.acquire(key=f"user {index}", timeout_s=SOON_S)

    def effects(self, handle):
        return len(handle.usage()) - self.KEYS


class TallyUse(Use):
    """Waits behind an open run of the same actor."""

    takes_key = grows = True
    has_timeout = is_withdrawn = is_withdrawn_unanswered = False

    def open(self, island):
        return island.actors(tallies.GROUP)

    def prepare(self, handle):
        handle[self.name].stay_busy.options(run_id="busy").start()

    def allow(self, handle):
        run = handle.run(self.name, "busy")
        with suppress(paxos_ray.WrongRunState):
            run.signal("continue")
        run.result(SOON_S)

    def effects(self, handle):
        return handle[self.name].total()

    def check(self, handle, number, result):
        assert result == number + 1


class ActorCall(TallyUse):
    async def call(self, style, handle, request, body):
        method = with_key(handle[self.name].add, request.key)
        await body(await style.call(method, timeout_s=request.timeout_s))


class WorkflowRun(TallyUse):
    async def call(self, style, handle, request, body):
        method = handle[self.name].add_in_step
        if request.key is not None:
            method = method.options(run_id=request.key)
        await body(await style.run_workflow(method, request.timeout_s))


class Usage(NamedTuple):
    """A row of the table. `bind` takes an object's name and returns a `Use`."""

    subject: str
    method: str
    bind: Callable

    def __str__(self):
        return f"{self.subject}.{self.method}"

    @property
    def traits(self):
        return self.bind("")


def _grants(subject, use, *waits):
    return {f"{subject}.{wait}": partial(use, wait=wait) for wait in waits}


_WAITS = {
    **_grants("lock", LockGrant, "acquire", "held"),
    **_grants("semaphore", SemaphoreGrant, "acquire", "held"),
    **_grants("election", ElectionGrant, "campaign", "leading"),
    **_grants("queue", QueueGrant, "take", "taking"),
    "queue.put": QueuePut,
    "queue.call": QueueCall,
    "queue.result": QueueResult,
    "queue.join": QueueJoin,
    "barrier.wait": BarrierWait,
    "barrier.enter": BarrierEnter,
    "barrier.exit": None,  # `BarrierEnter` calls it
    "barrier.pass_gate": BarrierGate,
    "rate_limiter.acquire": LimiterQuota,
}
"""How to make each wait block and proceed, which no declaration says."""


def usages_of(handle_class):
    """Return an object's rows: its waits or, if it has none, its main write."""
    kind, waits = kind_of(handle_class), waits_of(handle_class)
    missing = [wait for wait in waits if f"{kind}.{wait}" not in _WAITS]
    assert not missing, f"write a Use for {kind}'s {missing}, and add it to _WAITS in {__file__}"
    if waits:
        return [Usage(kind, wait, bind) for wait in waits if (bind := _WAITS[f"{kind}.{wait}"])]
    write = main_write(handle_class)
    assert write, f"{kind} has neither a wait nor a write: give it a Use in {__file__}"
    return [Usage(kind, write.name, partial(Write, handle_class=handle_class))]


@cache
def all_usages():
    objects = [usage for each in handle_classes() for usage in usages_of(each)]
    return [*objects, Usage("actor", "call", ActorCall), Usage("workflow", "run", WorkflowRun)]


@cache
def timed_usages():
    """Return the usages that must meet a deadline: kept leases, and waits that need a claim."""

    def usage(name, suffix="", **options):
        return Usage(*f"{name}{suffix}".split("."), partial(_WAITS[name], **options))

    kept = "lock.held", "semaphore.acquire", "election.leading", "queue.taking"
    claimed = "queue.take", "rate_limiter.acquire"
    return [*(usage(name, "_kept", is_kept=True) for name in kept), *map(usage, claimed)]
