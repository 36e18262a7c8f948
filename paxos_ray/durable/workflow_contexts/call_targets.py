"""Says which object or actor a step's call changes, and how."""

from contextlib import suppress
from typing import Final, NamedTuple

from paxos_ray.durable.workflow_contexts.step_numbers import NumberedCall
from paxos_ray.durable.workflow_contexts.step_records import StepRecords, note_of
from paxos_ray.handles.counter import SetValue
from paxos_ray.handles.idempotency import MethodWithKey
from paxos_ray.handles.methods import Method
from paxos_ray.handles.sending import Call
from paxos_ray.machines.operations import unqualified
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.declarations import declaration_of
from paxos_ray.machines.standard.roles import Role
from paxos_ray.wire.errors import PaxosError

_KIND: Final = "deleted"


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
    on it.

    The actors and map keys whose calls one attempt must not skip. Thread-safe.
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
