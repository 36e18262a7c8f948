"""The handle of replicated barriers."""

from __future__ import annotations

from typing import Any, NamedTuple

from paxos_ray.handles.acquisition import (
    LOST,
    WAITING,
    GrantingHandle,
    RequestSpec,
    RequestStatus,
    acquire,
    retry_on_event,
)
from paxos_ray.handles.standard import ChangeMethod, QueryMethod
from paxos_ray.handles.steps import Steps, ask, wait, wait_async
from paxos_ray.machines.errors import InvalidArguments, UnknownObject
from paxos_ray.machines.standard.barrier import Barrier as Machine
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names


class Inside(NamedTuple):
    """Returned by `Barrier.enter`, and passed to `Barrier.exit`: the number of the gathering, and
    the party's own ticket."""

    gathering: int
    ticket: int


class Barrier(GrantingHandle):
    """A replicated barrier: it opens when a given number of parties have arrived. It also has a
    gate that can be closed.

    `wait`, `enter`, `exit` and `pass_gate` wait for other parties. `arrive`, `leave` and `held` do
    not.
    """

    __slots__ = ()

    machine = Machine

    arrive = ChangeMethod(Machine.arrive)
    cancel = ChangeMethod(Machine.cancel)
    leave = ChangeMethod(Machine.leave)
    hold = ChangeMethod(Machine.hold)
    lift = ChangeMethod(Machine.lift)

    held = QueryMethod(Machine.held)
    opened = QueryMethod(Machine.opened)
    parties = QueryMethod(Machine.parties)
    waiting = QueryMethod(Machine.waiting)
    inside = QueryMethod(Machine.inside)
    state = QueryMethod(Machine.state)

    def wait(self, parties: int, *, timeout_s: Duration | None = None, label: Any = None) -> int:
        """Arrive, and wait until `parties` parties have arrived, at most `timeout_s` seconds.
        Returns the number of the gathering, the same for all of them. `label` is shown to other
        clients.

        A caller that times out, is cancelled or interrupted does not count as arrived, unless the
        barrier opened first; a timed out call then returns normally. Raises `TimedOut`, `NoQuorum`,
        `InvalidArguments`; `ConfiguredOtherwise` if the others wait for another number of parties;
        and `NotHeld` if this process's session ended in the meantime, or the barrier was retired.
        """
        return wait(self._enter(parties, False, label), timeout_s).gathering

    async def wait_async(
        self, parties: int, *, timeout_s: Duration | None = None, label: Any = None
    ) -> int:
        """Async version of `wait`."""
        return (await wait_async(self._enter(parties, False, label), timeout_s)).gathering

    def enter(
        self, parties: int, *, timeout_s: Duration | None = None, label: Any = None
    ) -> Inside:
        """Wait for the other parties, as `wait` does. The party then stays inside until it calls
        `exit`: a double barrier, where all enter together and leave together. If a party dies
        inside, it leaves when its session ends."""
        return wait(self._enter(parties, True, label), timeout_s)

    async def enter_async(
        self, parties: int, *, timeout_s: Duration | None = None, label: Any = None
    ) -> Inside:
        """Async version of `enter`."""
        return await wait_async(self._enter(parties, True, label), timeout_s)

    def exit(self, inside: Inside, *, timeout_s: Duration | None = None) -> None:
        """Leave, and wait until all parties that entered with this one have left, at most
        `timeout_s` seconds. `inside` is the result of `enter`. The party has left even if the wait
        times out. Raises `TimedOut`, `NoQuorum`, `InvalidArguments`; and `NotHeld` if this
        process's session ended in the meantime, or the party had left before."""
        return wait(self._exit(inside), timeout_s)

    async def exit_async(self, inside: Inside, *, timeout_s: Duration | None = None) -> None:
        """Async version of `exit`."""
        return await wait_async(self._exit(inside), timeout_s)

    def pass_gate(self, *, timeout_s: Duration | None = None) -> None:
        """Wait until the gate is open, at most `timeout_s` seconds. The gate of a barrier that was
        never used, or is retired in the meantime, is open. Raises `TimedOut`, `NoQuorum`."""
        return wait(self._pass(), timeout_s)

    async def pass_gate_async(self, *, timeout_s: Duration | None = None) -> None:
        """Async version of `pass_gate`."""
        return await wait_async(self._pass(), timeout_s)

    def _enter(self, parties: int, stays: bool, label: Any) -> Steps[Inside]:
        return acquire(_ArrivalSpec(self, parties, stays, label))

    def _exit(self, inside: Inside) -> Steps[None]:
        if type(inside) is not Inside:
            raise InvalidArguments(f"exit takes the value that enter returned, not {inside!r}")
        # A wrong argument must raise before the party leaves.
        Barrier.inside.arguments(self.client, (inside.gathering,), {})

        def is_empty() -> Steps[bool | None]:
            return not (yield from ask(self.inside, inside.gathering)) or None

        last, _ = yield from ask(self.leave, inside.ticket)
        if not last:
            message = f"some parties had not left gathering {inside.gathering} when the time was up"
            yield from retry_on_event(self, inside.gathering, is_empty, f"{message}; this one has")

    def _pass(self) -> Steps[None]:
        def is_open() -> Steps[bool | None]:
            try:
                return not (yield from ask(self.held)) or None
            except UnknownObject:
                return True

        yield from retry_on_event(
            self, "gate", is_open, "the gate was still closed when the time was up"
        )


class _ArrivalSpec(RequestSpec[Inside]):
    """A place in a gathering. Events have the number of the gathering as key, for all its parties.

    A gathering that has opened stays open when a party's session ends. So if the outcome of an
    arrival is unknown, the party must not arrive again: it could end up waiting for the next
    gathering.
    """

    ends_with_session = False

    def __init__(self, barrier: Barrier, parties: int, stays: bool, label: Any) -> None:
        give_back = barrier.leave if stays else None
        super().__init__(
            barrier, barrier.arrive, lambda _: (parties, stays, label), give_back, "opened"
        )
        self._opened = barrier.opened
        self.timeout_message = f"fewer than {parties} parties had arrived when the time was up"

    def value(self, answer: tuple[Any, ...], payload: Any) -> Inside:
        return Inside(answer[2], answer[1])

    def key(self, answer: tuple[Any, ...]) -> Any:
        return answer[2]

    def query_status(self, answer: tuple[Any, ...]) -> Steps[RequestStatus]:
        if (yield from self._is_open(answer)):
            return RequestStatus("held")
        state = yield from ask(self.handle.state, answer[1])
        if state == "waiting":
            return WAITING
        # It may have opened in between.
        return RequestStatus("held") if (yield from self._is_open(answer)) else LOST

    def _is_open(self, answer: tuple[Any, ...]) -> Steps[bool]:
        return bool((yield from ask(self._opened)) >= answer[2])

    def status_after(self, answer: tuple[Any, ...], event: Any) -> RequestStatus:
        event_name, number = event
        if event_name == self.granted_word:
            return RequestStatus("held")
        return LOST if number == answer[1] else WAITING


keep_names(__name__)
