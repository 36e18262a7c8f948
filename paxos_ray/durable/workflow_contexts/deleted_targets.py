"""Makes a step apply its calls again if it has deleted their effects.

A rerun deletes an actor again, because a deletion has no key, so it must repeat the calls to that
actor that follow. And if an attempt adds a map key or a set member and later removes it, a rerun
needs it again. The attempt notes the call that added it, and the rerun repeats everything on it.
"""

from contextlib import suppress
from typing import Final

from paxos_ray.durable.workflow_contexts.call_targets import CallTarget, Write
from paxos_ray.durable.workflow_contexts.step_records import StepRecords, note_of
from paxos_ray.handles.sending import Call
from paxos_ray.wire.errors import PaxosError

_KIND: Final = "deleted"


class DeletedTargets:
    """The actors and map keys whose calls one attempt must not skip. Thread-safe."""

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
