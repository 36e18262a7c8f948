"""Identifies a step's calls: which object or actor each one changes, how, and with which number."""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.waiters import NOT_REFUSED
from paxos_ray.durable.workflow_contexts.step_records import StepRecords, note_of
from paxos_ray.handles.counter import SetValue
from paxos_ray.handles.idempotency import MethodWithKey
from paxos_ray.handles.methods import Method
from paxos_ray.handles.sending import Call
from paxos_ray.machines.operations import unqualified
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.roles import Role
from paxos_ray.wire.errors import PaxosError

_KIND: Final = "deleted"

_SEARCHED_CALLS: Final = 64
"""How many equal calls are searched for a refused one, of which the first may be unanswered."""


class FreeNumber(NamedTuple):
    """The number of a refused call, which the next equal call takes."""

    digest: str
    number: int
    tries: int


@dataclass(slots=True, eq=False)
class NumberedCall:
    """A call's `number` among equal calls, and how many `tries` with that number were refused."""

    number: int
    tries: int = 0
    response: Response[Any] | None = None
    is_unsent: bool = False

    def on_sent(self, response: Response[Any] | None) -> None:
        """Serve as the call's `IdempotencyKey.on_sent`."""
        self.response = response
        self.is_unsent = response is None

    @property
    def is_answered(self) -> bool:
        """Whether the call has ended, even if it was never sent."""
        return self.is_unsent or (self.response is not None and self.response.done())

    @property
    def is_refused(self) -> bool:
        """Whether the call is known to have had no effect. A timeout does not show that."""
        return self.is_unsent or (self.response is not None and self.response.is_refused)


class StepNumbers:
    """Numbers the equal calls of a step's attempt, across its checkpoints.

    A refused call leaves its key unused, so the next equal call reuses its number. Otherwise, a
    rerun would apply the first call, which may now succeed, and would not know about the second.

    `counts` has the highest number for each subject. Use an instance from one thread at a time.
    """

    __slots__ = ("_open", "_pending", "_reused", "counts")

    def __init__(self, counts: dict[str, int]) -> None:
        self.counts = counts
        self._open: dict[str, list[NumberedCall]] = {}  # the calls that may yet free their number
        self._pending: deque[NumberedCall] = deque()
        self._reused = 0

    def take(self, subject: str) -> NumberedCall:
        """Return the number for a call. Pass its `on_sent` along with the call's key."""
        calls = self._open.setdefault(subject, [])
        while calls and calls[0].is_answered and not calls[0].is_refused:
            del calls[0]
        # A refused call can overtake a `put` that waits, or another thread's call.
        refused = next((each for each in islice(calls, _SEARCHED_CALLS) if each.is_refused), None)
        if refused is not None:
            calls.remove(refused)
            call = NumberedCall(refused.number, refused.tries + 1)
        else:
            self.counts[subject] = self.counts.get(subject, 0) + 1
            call = NumberedCall(self.counts[subject])
        calls.append(call)
        self._reused += call.tries > 0
        self._drop_results()
        self._pending.append(call)
        return call

    def give_back(self, subject: str, call: NumberedCall) -> None:
        """Take back the number of a call that gets no key, leaving no trace if possible."""
        call.on_sent(None)
        calls = self._open.get(subject, [])
        if calls and calls[-1] is call and not call.tries and self.counts[subject] == call.number:
            calls.pop()
            self.counts[subject] -= 1
            if call.number == 1:
                del self.counts[subject], self._open[subject]

    def _drop_results(self) -> None:
        """Let go of two responses, if they have arrived, because results can be large."""
        for _ in range(min(2, len(self._pending))):
            call = self._pending.popleft()
            if call.response is not None and call.response.done():
                if not call.is_refused:
                    call.on_sent(NOT_REFUSED)
            elif not call.is_unsent:
                self._pending.append(call)

    def total(self) -> int:
        """Return how many calls have taken a number. Thread-safe."""
        return sum(self.counts.copy().values()) + self._reused

    def free(self) -> list[FreeNumber]:
        """Return the numbers that are known to be free."""
        return [
            FreeNumber(digest, call.number, call.tries)
            for digest, calls in self._open.items()
            for call in calls
            if call.is_refused
        ]

    def resume(self, free: Iterable[FreeNumber]) -> None:
        """Reuse only these earlier numbers, as an attempt that starts at this point would."""
        self._open.clear()
        for digest, number, tries in free:
            self._open.setdefault(digest, []).append(NumberedCall(number, tries, is_unsent=True))

    def close(self) -> None:
        """Drop the responses. Their errors refer to the step's context, through its frames."""
        self._open.clear()
        self._pending.clear()


class CallId(NamedTuple):
    """A call's ID, its digest and its number among equal calls."""

    id: str
    digest: str
    numbered: NumberedCall


WITHOUT_KEY: Final = CallId("", "no key", NumberedCall(1))
"""Stands for a call past the limit of keys, which no attempt counts as repeated."""


class CallTarget(NamedTuple):
    """The recipient of a call. `object` is an object or a group, and `actor` an encoded key."""

    island: str
    object: str
    actor: str = ""


class Write(NamedTuple):
    """A call that changes its target. `method` is for messages to the user."""

    target: CallTarget
    method: str
    role: Role
    entry: str | None = None
    """The map key that the call changes, or None if it may change anything."""

    @property
    def name(self) -> str:
        """The target and the method, without an actor's key, which may have to be erased."""
        return f"{self.target.object}.{self.method}"


def write_of(call: Call) -> Write:
    """Describe a call that gets an automatic key or run ID."""
    handle, args, _ = call
    if isinstance(handle, MethodWithKey):
        handle = handle.args[0]._keyed_method(handle.func.__name__)  # noqa: SLF001 - internal API
    island = handle._client.island  # noqa: SLF001 - internal API
    if not isinstance(handle, Method):  # a `Run`, for a signal or a request
        return Write(CallTarget(island, handle.group, handle._actor), "signal", roles.WRITE)  # noqa: SLF001
    name, method = handle._object, handle._method  # noqa: SLF001 - internal API
    role = roles.SET if isinstance(handle, SetValue) else declaration_of(method).role
    target = CallTarget(island, name, getattr(handle, "_actor", ""))
    entry = args[0] if role.is_per_key and args and type(args[0]) is str else None
    return Write(target, unqualified(method), role, entry)


class DeletedTargets:
    """Makes a step apply its calls again if it has deleted their effects.

    A rerun deletes an actor again, because a deletion has no key, so it must repeat the calls to
    that actor that follow. And if an attempt adds a map key or a set member and later removes it, a
    rerun needs it again. The attempt notes the call that added it, and the rerun repeats everything
    on it. Thread-safe.
    """

    def __init__(self, records: StepRecords, is_repeat: bool) -> None:
        self._records = records
        self._noted = {id for (id,) in records.notes(_KIND)} if is_repeat else set()
        self._first_calls: dict[tuple[CallTarget, str], str] = {}  # the IDs, by map key
        self._deleted: set[tuple[CallTarget, str | None]] = set()

    def note_deletion(self, actor: CallTarget) -> None:
        """Record that the attempt is about to delete an actor."""
        self._deleted.add((actor, None))

    def must_apply(self, call: Call, write: Write, id: str) -> bool:
        """Record a call, and return whether to apply it even if an earlier attempt has made it."""
        handle, args, _ = call
        is_for_member = args and getattr(handle, "_method", "") in ("set.add", "set.remove")
        target, entry = write.target, repr(args[0]) if is_for_member else write.entry
        if id in self._noted:
            self._deleted.add((target, entry))
        elif entry is not None and write.method in ("delete", "remove"):
            if (first := self._first_calls.pop((target, entry), None)) is not None:
                with suppress(PaxosError):  # a note must not keep the step from cleaning up
                    self._records.change_notes([note_of(_KIND, (first,))])
        elif entry is not None and write.role.is_repeatable:
            self._first_calls.setdefault((target, entry), id)
        return (target, entry) in self._deleted

    def at_checkpoint(self) -> None:
        """Forget the calls so far, because an attempt that resumes here does not repeat them."""
        self._first_calls.clear()
        self._deleted.clear()
