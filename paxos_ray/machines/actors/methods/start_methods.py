"""The operation that starts a run, with all of its options.

A start creates the run's record and a message that tells its host to run it. The same start can
arrive more than once, because a step or program resends it after a crash. A duplicate leaves the
run unchanged, but its caller still waits for the run. Options that describe the run therefore apply
only to a new run, while options that describe the caller's claim on it apply every time.

Each option is a named field of `start_run`, implemented by one private method.
`durable.workflows.starting` fills in the fields.
"""

from collections.abc import Iterator, Sequence
from itertools import filterfalse
from typing import Any

from paxos_ray.machines.actors.methods.base import LARGE_VALUE
from paxos_ray.machines.actors.methods.parent_links import ParentLinks
from paxos_ray.machines.actors.schema.answers import NEW_ACTOR, NewActorEvent, new_actors_of
from paxos_ray.machines.actors.schema.attribute_rows import (
    GIVEN_ATTRIBUTES,
    GivenAttributes,
    RunAttributes,
)
from paxos_ray.machines.actors.schema.erasure_rows import (
    RESULT_ERASED,
    key_of_erased_run,
    rejected_start,
)
from paxos_ray.machines.actors.schema.family_rows import (
    PARENT,
    Parent,
)
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.retention_rows import (
    RUN_HOLDER_LENGTH,
)
from paxos_ray.machines.actors.schema.rows import (
    NO_TIMER,
    Delivery,
    Plain,
    parser_of,
)
from paxos_ray.machines.actors.schema.run_rows import (
    RunKey,
    RunRecord,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import (
    ActorErased,
    IdempotencyConflict,
    actor_erased,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation, is_same_call
from paxos_ray.machines.standard.method_spec import change, fields_since, since
from paxos_ray.machines.values.argument_kinds import (
    BYTES,
    FLAG,
    TEXT,
)


class StartMethods(ParentLinks):
    """`ActorStore` mixin for starting runs."""

    __slots__ = ()

    @since(Feature.WORKFLOWS)
    @fields_since(joins=Feature.JOINED_STARTS, only_queued=Feature.JOINABLE_RUNS)
    @change(
        key=TEXT,
        id=TEXT,
        method=TEXT,
        payload=BYTES,
        digest=BYTES,
        is_committed=FLAG,
        holder=TEXT,
        parent=PARENT,
        in_parents_place=FLAG,
        attributes=GIVEN_ATTRIBUTES,
        large_value=LARGE_VALUE,
        joins=FLAG,
        only_queued=FLAG,
    )
    def start_run(
        self,
        context: Context,
        key: str,
        id: str,
        method: str,
        payload: bytes,
        digest: bytes,
        is_committed: bool,
        *,
        holder: str = "",
        parent: Plain[Parent] | None = None,
        in_parents_place: bool = False,
        attributes: Plain[GivenAttributes] | None = None,
        large_value: tuple[str, Any] | None = None,
        joins: bool = False,
        only_queued: bool = False,
    ) -> int | tuple[int, str]:
        """Create the run `id` on the actor `key` unless it already exists.

        Returns the number of the start message, or 0 if no run was created.

        - `digest`: The call's digest, if the caller chose the ID.
        - `holder`: The run or step that retains the run.
        - `parent`: The plain `Parent` of a new run.
        - `in_parents_place`: Make the run a guest of `parent` (see `runs.blocked`).
        - `attributes`: The plain `GivenAttributes` of a new run.
        - `large_value`: The arguments' digest and reference, if the payload is only a placeholder.
        - `joins`: Use the method's open run if there is one. The result is then a pair of the
          number and the run ID, whether the run was joined or created.
        - `only_queued`: With `joins`, use only a run that has not started and is last in line.
        """
        if parent is not None and not is_committed:
            self._check_sender(parser_of(Parent)(parent))
        name = key, id
        joined = self._join(context, name, method, digest, only_queued) if joins else None
        if joined is not None:
            name = joined  # from here on, treat this as a duplicate of that run's start
            number = 0
            large_value = None
            in_parents_place = in_parents_place and not self._runs.shares_place(joined)
        else:
            number = self._create_run(context, name, method, payload, digest, is_committed)
        if holder:
            self._hold_run(context, name, holder)
        if parent is not None and number:
            self._link(context, parser_of(Parent)(parent), name)
        if parent is not None and in_parents_place:
            self._make_guest(context, name, parser_of(Parent)(parent))
        if attributes is not None and number:  # after linking, which sets inherited ones
            self._give_attributes(context, name, parser_of(GivenAttributes)(attributes))
        if large_value is not None:
            self._keep_value(context, name, *large_value)
        if number and context.level >= Feature.EARLY_ACTIVATIONS:
            self._announce_new_actor(context, name, method, number)
        _, id = name
        return (number, id) if joins else number

    def prefetch_starts(self, operations: Sequence[Operation]) -> None:
        """Read what an entry's starts will look up in one batch. They are not validated yet."""
        names = [
            arguments[:2]
            for name, method, arguments in operations
            if method == "actors.start_run"
            and name == self.name
            and (*map(type, arguments[:2]),) == (str, str)
        ]
        if len(names) > 1:
            self._tables.runs.prefetch(names)
            self._tables.states.prefetch(key for key, _ in names)

    def _join(
        self, context: Context, name: RunKey, method: str, digest: bytes, only_queued: bool
    ) -> RunKey | None:
        """Return the run to join. A start whose ID is taken is a duplicate and joins none."""
        if self._runs.get(*name) is not None or (self._runs.has_erased and self._is_erased(*name)):
            return None
        key, _ = name
        candidates: Iterator[RunRecord]
        if only_queued:
            candidates = filterfalse(self._runs.has_started, self._runs.last_in_line(key, method))
        else:
            candidates = self._runs.open_runs(key, method)
        if context.level >= Feature.JOINABLE_RUNS:
            candidates = filterfalse(self._is_being_cancelled, candidates)
        run = self._runs.join(context, name, digest, candidates)
        return None if run is None else (run.key, run.id)

    def _create_run(
        self,
        context: Context,
        name: RunKey,
        method: str,
        payload: bytes,
        digest: bytes,
        is_committed: bool,
    ) -> int:
        """Validate a start and create its run.

        No later part of a start can raise, so a rejected start changes nothing.
        """
        key, id = name
        if digest == RESULT_ERASED and context.level >= Feature.ERASED_WORK:
            raise ActorErased(
                f"the run {id!r} of {method} was not started: its id was used before its actor "
                "was erased. Start it with another run_id and drop this message"
            )
        if (known := self._runs.get(key, id)) is not None:
            if not (is_committed or is_same_call(known.digest, digest)):
                raise IdempotencyConflict(
                    f"the run {id!r} was started with another method or other arguments: choose "
                    "another id, or delete that run when it has ended"
                )
            return 0
        if self._runs.has_erased and self._is_erased(key, id):
            if not is_committed:
                raise actor_erased()
            if context.level >= Feature.ERASED_WORK:
                self.island.send(rejected_start(self.name, key, id, method), delay_ms=0, size=0)
            return 0
        if not is_committed:
            self._check_workflow(method)
            self._check_room(context)
        call = Delivery(NO_TIMER, method, len(payload), payload)
        return self._runs.start(context, key, id, call, digest)

    def _is_erased(self, key: str, id: str) -> bool:
        return isinstance(self.island.stored_result(self.name, key_of_erased_run(key, id)), tuple)

    def _hold_run(self, context: Context, name: RunKey, holder: str) -> None:
        """Retain a child run for a holder.

        A step's holder is its run's holder followed by the step's tag. The run retains the child,
        and the step records the child's ID as one of its idempotency keys.
        """
        key, id = name
        run_holder, step_tag = holder[:RUN_HOLDER_LENGTH], holder[RUN_HOLDER_LENGTH:]
        if step_tag and context.level >= Feature.NEW_KEYS:
            self.island.note_key(holder, self.name, f"{len(key)}:{key}{id}")
            holder = run_holder
        self._retain_run(holder, key, id)

    def _announce_new_actor(self, context: Context, name: RunKey, method: str, number: int) -> None:
        """Publish an event that saves the host a read if message `number` creates an actor."""
        # The host also needs the run's tenant, which an enveloped start sets only later.
        if self._tables.run_attributes or self._is_in_envelope:
            return
        key, id = name
        index = slot_of(key)
        slot = self._hosts.slots[index]
        # A lagging host reads actors in batches, which is cheaper than one event per actor.
        is_behind = self._mail.get(index, number - 1) is not None
        if not slot.host or is_behind or self._states.get(key) is not None:
            return
        event = NewActorEvent(
            slot=index,
            epoch=slot.epoch,
            commits=slot.commits,
            key=key,
            id=id,
            method=method,
            is_outdated=self._is_outdated(index),
            admits_runs=not self._permits.limits_runs,
        )
        context.publish((NEW_ACTOR, *event), new_actors_of(slot.host))

    def _make_guest(self, context: Context, name: RunKey, parent: Parent) -> None:
        guest = self._runs.get(*name)
        owner = self._nearest_in_group(parent)
        if guest is not None and owner is not None:
            self._runs.share_place(context, guest, owner)

    def _give_attributes(self, context: Context, name: RunKey, given: GivenAttributes) -> None:
        attributes = given.over(self._tables.attributes_of(name))
        self._runs.set_attributes(context, name, RunAttributes._make(attributes))
