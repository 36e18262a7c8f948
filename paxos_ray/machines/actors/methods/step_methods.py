"""Idempotent store operations for checkpoints and detached step processes."""

from typing import Final

from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.runs.island_services import wall_ms
from paxos_ray.machines.actors.schema.limit_rows import PROCESSES
from paxos_ray.machines.actors.schema.rows import Plain, fields_of, parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import FINAL
from paxos_ray.machines.actors.schema.step_rows import (
    CLAIMED,
    AttemptName,
    AttemptRecord,
    AttemptView,
    Callee,
    StepCallee,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.standard.base import PAGE_ENTRIES, first
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.values.argument_kinds import (
    BYTES,
    NATURAL,
    POSITIVE,
    TEXT,
    ArgumentKind,
    list_of,
    rows_of,
)

_NAMES: Final = rows_of(AttemptName)
_NAME: Final = ArgumentKind("the name of an attempt", lambda value: _NAMES.fits([value]))
_for_steps = since(Feature.LONG_STEPS)


class StepMethods(StoreBase):
    """`ActorStore` mixin for steps.

    Each `name` is a plain `AttemptName`. Every change that a process makes returns the result of
    `attempt`.
    """

    __slots__ = ()

    @_for_steps
    @query(key=TEXT, id=TEXT, tag=TEXT)
    def last_checkpoint(self, key: str, id: str, tag: str) -> bytes:
        """Return a step's last checkpoint, or empty bytes if it has none."""
        return self._runs.steps.progress(key, id, tag).checkpoint

    @_for_steps
    @query(name=_NAME)
    def attempt(self, name: Plain[AttemptName]) -> Plain[AttemptView] | None:
        """Return a plain `AttemptView`, or None if the attempt has no record."""
        steps = self._runs.steps
        key, id, tag, number = fields_of(name)
        record = steps.get(parser_of(AttemptName)(name))
        if record is None:
            return None
        earlier = [other.number for other, _ in steps.attempts(key, id, tag)]
        del earlier[earlier.index(number) :]
        is_full = OVER_QUOTA in self.island.full()
        return AttemptView(record, steps.losses(key, id, tag), earlier, is_full).plain()

    @_for_steps
    @query(run=list_of(TEXT))
    def attempts(self, run: list[str]) -> list[tuple[Plain[AttemptName], Plain[AttemptRecord]]]:
        """Return the names and records of attempts, without their outcomes.

        `run` is an actor key and run ID, or empty to select the whole group.
        """
        found = self._runs.steps.attempts(*run[:2])
        return [
            (plain_row(name), plain_row(record._replace(outcome=b""))) for name, record in found
        ]

    @_for_steps
    @change(name=_NAME, claimant=TEXT, node=TEXT, pid=NATURAL)
    def claim_attempt(
        self, context: Context, name: Plain[AttemptName], claimant: str, node: str, pid: int
    ) -> Plain[AttemptView] | None:
        """See `ActorSteps.claim`."""
        self._runs.steps.claim(parser_of(AttemptName)(name), claimant, node, pid, wall_ms(context))
        return self.attempt(name)

    @_for_steps
    @change(
        name=_NAME,
        claimant=TEXT,
        number=POSITIVE,
        output=list_of(BYTES),
        checkpoint=BYTES,
        outcome=BYTES,
    )
    def report_attempt(
        self,
        context: Context,
        name: Plain[AttemptName],
        claimant: str,
        number: int,
        output: list[bytes],
        checkpoint: bytes,
        outcome: bytes,
    ) -> Plain[AttemptView] | None:
        """See `ActorSteps.report`. The response omits the outcome."""
        attempt = parser_of(AttemptName)(name)
        self._count_as_begun(context, attempt)
        if self._runs.steps.report(attempt, claimant, number, bool(output), checkpoint, outcome):
            self._runs.add_output(context, attempt.key, attempt.id, tuple(output))
        if outcome and context.level >= Feature.ERASURE:
            if self._runs.get(attempt.key, attempt.id) is None:
                self._runs.steps.drop_outcomes(attempt.key, attempt.id)
        view = AttemptView.parse(self.attempt(name))
        return view and view._replace(record=view.record._replace(outcome=b"")).plain()

    @since(Feature.DETACHED_CALLEES)
    @change(name=_NAME, claimant=TEXT, added=rows_of(Callee), ended=rows_of(Callee))
    def note_callees(
        self,
        context: Context,
        name: Plain[AttemptName],
        claimant: str,
        added: list[Plain[Callee]],
        ended: list[Plain[Callee]],
    ) -> Plain[AttemptView] | None:
        """See `ActorSteps.note_callees`."""
        attempt = parser_of(AttemptName)(name)
        run = self._runs.get(attempt.key, attempt.id)
        if run is not None and run.state not in FINAL:  # otherwise nothing would remove the rows
            self._runs.steps.note_callees(attempt, claimant, added, ended)
        return self.attempt(name)

    @since(Feature.DETACHED_CALLEES)
    @query(key=TEXT, id=TEXT, after=rows_of(StepCallee))
    def step_callees(
        self, key: str, id: str, after: list[Plain[StepCallee]]
    ) -> list[tuple[Plain[StepCallee], bool]]:
        """Return a page of `ActorSteps.callees`.

        `after` is empty or contains the previous page's last row.
        """
        last = max(map(fields_of, after), default=())
        return list(first(self._runs.steps.callees(key, id, last), PAGE_ENTRIES))

    @since(Feature.ERASED_WORK)
    @change(name=_NAME)
    def confirm_erasure(
        self, context: Context, name: Plain[AttemptName]
    ) -> Plain[AttemptView] | None:
        """See `ActorSteps.confirm_erasure`."""
        self._runs.steps.confirm_erasure(parser_of(AttemptName)(name))
        return self.attempt(name)

    @since(Feature.DRAINED_STEPS)
    @change(name=_NAME, claimant=TEXT)
    def note_drain(
        self, context: Context, name: Plain[AttemptName], claimant: str
    ) -> Plain[AttemptView] | None:
        """See `ActorSteps.note_drain`."""
        self._runs.steps.note_drain(parser_of(AttemptName)(name), claimant)
        return self.attempt(name)

    @_for_steps
    @change(name=_NAME, state=TEXT, why=BYTES)
    def give_up_attempt(
        self, context: Context, name: Plain[AttemptName], state: str, why: bytes
    ) -> None:
        """See `ActorSteps.give_up`."""
        if state == CLAIMED:
            self._count_as_begun(context, parser_of(AttemptName)(name))
        self._runs.steps.give_up(parser_of(AttemptName)(name), state, why, context.level)

    @_for_steps
    @change(name=_NAME, shortage=TEXT, resources=TEXT)
    def note_shortage(
        self, context: Context, name: Plain[AttemptName], shortage: str, resources: str
    ) -> None:
        """See `ActorSteps.note_shortage`."""
        self._runs.steps.note_shortage(parser_of(AttemptName)(name), shortage, resources)

    @_for_steps
    @change(name=_NAME)
    def forget_attempt(self, context: Context, name: Plain[AttemptName]) -> None:
        """See `ActorSteps.forget`."""
        self._count_as_begun(context, parser_of(AttemptName)(name))
        self._runs.steps.forget(parser_of(AttemptName)(name))

    def _count_as_begun(self, context: Context, name: AttemptName) -> None:
        """Count an attempt as started once its process reports or exits.

        Counting it at the claim would be too early for the rule "starts counted late", because
        loading the function can be slow.
        """
        self._permits.note_begun(PROCESSES, name.process, context)
