"""The handle for replicated barriers."""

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
    """A party's place inside a barrier.

    `Barrier.enter` returns this value. Pass it to `Barrier.exit`.

    Attributes:
        gathering: The number of the gathering that the party joined.
        ticket: The party's own ticket.
    """

    gathering: int
    ticket: int


class Barrier(GrantingHandle):
    """A replicated barrier, with a separate gate that can be closed.

    The barrier opens once enough parties have arrived. `wait`, `enter`, `exit` and `pass_gate` wait
    for other parties. `arrive`, `leave` and `held` do not.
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
        """Arrive at the barrier and wait for the other parties.

        A caller that times out, is cancelled or is interrupted does not count as having arrived,
        unless the barrier opened first. In that case, a call that timed out returns normally.

        Args:
            parties: The number of parties that must arrive, including the caller.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            label: A value that other clients can see.

        Returns:
            The number of the gathering, which is the same for all its parties.

        Raises:
            TimedOut: The barrier did not open in time.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid.
            ConfiguredOtherwise: The waiting parties specified a different number of parties.
            NotHeld: This process's session ended during the wait, or the barrier was retired.
        """
        return wait(self._enter(parties, False, label), timeout_s).gathering

    async def wait_async(
        self, parties: int, *, timeout_s: Duration | None = None, label: Any = None
    ) -> int:
        """Async version of `wait`.

        Args:
            parties: The number of parties that must arrive, including the caller.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            label: A value that other clients can see.
        """
        return (await wait_async(self._enter(parties, False, label), timeout_s)).gathering

    def enter(
        self, parties: int, *, timeout_s: Duration | None = None, label: Any = None
    ) -> Inside:
        """Wait for the other parties, then stay inside until `exit` is called.

        This makes a double barrier: all parties enter together and leave together. A party that
        dies while inside leaves when its session ends. Waiting and errors are the same as for
        `wait`.

        Args:
            parties: The number of parties that must arrive, including the caller.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            label: A value that other clients can see.

        Returns:
            The value to pass to `exit`.
        """
        return wait(self._enter(parties, True, label), timeout_s)

    async def enter_async(
        self, parties: int, *, timeout_s: Duration | None = None, label: Any = None
    ) -> Inside:
        """Async version of `enter`.

        Args:
            parties: The number of parties that must arrive, including the caller.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            label: A value that other clients can see.
        """
        return await wait_async(self._enter(parties, True, label), timeout_s)

    def exit(self, inside: Inside, *, timeout_s: Duration | None = None) -> None:
        """Leave the barrier and wait for the rest of the gathering to leave.

        Args:
            inside: The value that `enter` returned.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The other parties did not leave in time. This party has left regardless.
            NoQuorum: The island has no majority.
            InvalidArguments: `inside` is invalid.
            NotHeld: This process's session has ended, or the party had already left.
        """
        return wait(self._exit(inside), timeout_s)

    async def exit_async(self, inside: Inside, *, timeout_s: Duration | None = None) -> None:
        """Async version of `exit`.

        Args:
            inside: The value that `enter` returned.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return await wait_async(self._exit(inside), timeout_s)

    def pass_gate(self, *, timeout_s: Duration | None = None) -> None:
        """Wait until the gate is open.

        The gate counts as open if the barrier has never been used or is retired during the wait.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The gate did not open in time.
            NoQuorum: The island has no majority.
        """
        return wait(self._pass(), timeout_s)

    async def pass_gate_async(self, *, timeout_s: Duration | None = None) -> None:
        """Async version of `pass_gate`.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return await wait_async(self._pass(), timeout_s)

    def _enter(self, parties: int, stays: bool, label: Any) -> Steps[Inside]:
        return acquire(_ArrivalSpec(self, parties, stays, label))

    def _exit(self, inside: Inside) -> Steps[None]:
        if type(inside) is not Inside:
            raise InvalidArguments(f"exit takes the value that enter returned, not {inside!r}")
        # An invalid argument must raise before the party leaves.
        Barrier.inside.arguments(self.client, (inside.gathering,), {})

        def is_empty() -> Steps[bool | None]:
            return not (yield from ask(self.inside, inside.gathering)) or None

        last, _ = yield from ask(self.leave, inside.ticket)
        if not last:
            message = f"some parties had not left gathering {inside.gathering} before the timeout"
            yield from retry_on_event(
                self, inside.gathering, is_empty, f"{message}; this party has left"
            )

    def _pass(self) -> Steps[None]:
        def is_open() -> Steps[bool | None]:
            try:
                return not (yield from ask(self.held)) or None
            except UnknownObject:
                return True

        yield from retry_on_event(
            self, "gate", is_open, "the gate was still closed when the timeout expired"
        )


class _ArrivalSpec(RequestSpec[Inside]):
    """A request for a place in a gathering.

    The events for all parties are keyed by the gathering's number. Once a gathering has opened, it
    stays open even if a party's session ends. If the outcome of an arrival is unknown, the party
    therefore must not arrive again: it could end up waiting for the next gathering.
    """

    ends_with_session = False

    def __init__(self, barrier: Barrier, parties: int, stays: bool, label: Any) -> None:
        give_back = barrier.leave if stays else None
        super().__init__(
            barrier, barrier.arrive, lambda _: (parties, stays, label), give_back, "opened"
        )
        self._opened = barrier.opened
        self.timeout_message = f"fewer than {parties} parties had arrived when the timeout expired"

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
        # The barrier may have opened between the two queries.
        return RequestStatus("held") if (yield from self._is_open(answer)) else LOST

    def _is_open(self, answer: tuple[Any, ...]) -> Steps[bool]:
        return bool((yield from ask(self._opened)) >= answer[2])

    def status_after(self, answer: tuple[Any, ...], event: Any) -> RequestStatus:
        event_name, number = event
        if event_name == self.granted_word:
            return RequestStatus("held")
        return LOST if number == answer[1] else WAITING


keep_names(__name__)
