"""Store operations that retry runs, delete runs, or change runs matched by a filter.

See `dependencies` for the rules.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.schema.dependency_rows import OBSTACLES, RETAINED, RunDependencies
from paxos_ray.machines.actors.schema.family_rows import PARENT, Parent
from paxos_ray.machines.actors.schema.rows import Plain, parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    END_RUN,
    ENDED,
    FAILED,
    NO_OPTIONS,
    PAUSED,
    RESUME_RUN,
    RUN_KEYS,
    RunKey,
    RunRecord,
)
from paxos_ray.machines.actors.schema.search_rows import stage_of
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import UnknownMethod, WrongRunState
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.values.argument_kinds import BYTES, FLAG, TEXT, TUPLE, ArgumentKind, maybe
from paxos_ray.machines.values.paged_snapshot import Fields

_RETRIES: Final = "actors.retry_run", "actors.retry_run_with", "actors.retry_for"  # see `old_forms`
_CHANGES: Final = *_RETRIES, "actors.delete_run", "actors.notify_run", "actors.cancel_tree"
OF_LISTED_RUN: Final = ArgumentKind(
    "a cancellation, a retry or a deletion", lambda value: value in _CHANGES
)
_for_dependencies = since(Feature.DEPENDENT_RUNS)


class RetryMethods(StoreBase):
    """`ActorStore` mixin for retries and deletions.

    When a step makes the call, the `asking` argument is a plain `Parent` that identifies its run.
    """

    __slots__ = ()

    # -- retries ------------------------------------------------------------------------------

    @since(Feature.WORKFLOWS)
    @change(key=TEXT, id=TEXT, options=BYTES, keeps_version=FLAG, asking=PARENT, is_committed=FLAG)
    def retry_run(
        self,
        context: Context,
        key: str,
        id: str,
        *,
        options: bytes | None = None,
        keeps_version: bool = False,
        asking: Plain[Parent] | None = None,
        is_committed: bool = False,
    ) -> int | None:
        """Replay a failed run, or a paused run if no `options` are given.

        `options` is passed to the run's host. A pinned run tries the current code unless
        `keeps_version` is set. See `_version_after_retry` for the return value.

        A failure handler may run again or too late, so it receives no error if the run should not
        be retried. A handler's retry arrives as a message (`is_committed`) or from a step
        (`asking`).
        """
        may_move = not keeps_version
        if is_committed:
            run = self._runs.get(key, id)
            if run is not None and self._may_handler_retry(context, run):
                with suppress(UnknownMethod):  # the deployed class no longer has this workflow
                    self._retry(context, run, options, may_move)
            return None
        run = self._known(key, id)
        caller = _named(asking)
        if self._is_handler_at(key, caller) and not self._may_handler_retry(context, run):
            return None
        version = self._retry(context, run, options, may_move)
        if caller is not None and self.dependencies.is_parent(caller, run):
            self.dependencies.note(context, (key, id), is_delivered=False)
        return version

    def _may_handler_retry(self, context: Context, run: RunRecord) -> bool:
        if run.state != FAILED:
            return False
        if context.level < Feature.DEPENDENT_RUNS:
            return not self.families.retries_of((run.key, run.id)).is_cancelled
        return not self.dependencies.retry_obstacle(run)

    @_for_dependencies
    @change(key=TEXT, id=TEXT, asking=maybe(PARENT))
    def take_error(self, context: Context, key: str, id: str, asking: Plain[Parent] | None) -> None:
        """Record that a step is about to learn of a run's failure.

        If `asking` is given, this applies only when it is the run's parent.
        """
        run = self._known(key, id)
        if asking is None or self.dependencies.is_parent(_named(asking), run):
            self.dependencies.note_delivery(context, run)

    @_for_dependencies
    @change(key=TEXT, id=TEXT)
    def give_up_children(self, context: Context, key: str, id: str) -> None:
        """Keep a run's children from being retried behind its back when it undoes its work."""
        if (run := self._runs.get(key, id)) is not None:
            self.dependencies.give_up_children(run)

    def _is_handler_at(self, key: str, caller: Parent | None) -> bool:
        """Return whether the caller is a failure handler run on the actor `key`.

        That actor's timers, which have no ID, also count, because a timer is the only way for a
        plain handler to wait.
        """
        if caller is None or (caller.group, caller.key) != (self.name, key):
            return False
        return not caller.id or self.dependencies.facts_of((key, caller.id)).is_handler

    def _retry(
        self, context: Context, run: RunRecord, options: bytes | None, may_move: bool
    ) -> int | None:
        row = self._runs.versions.of(run)
        if run.state == FAILED:
            if not row.is_pinned:
                self._check_workflow(run.method)
            self._runs.retry(context, run, may_move, NO_OPTIONS if options is None else options)
        elif run.state == PAUSED and options is None:
            if row.is_pinned:
                moving = row._replace(is_moving=may_move, misfit="")
                self._runs.versions.change(context, run, moving)
            self._runs.send(context, run.key, run.id, RESUME_RUN)
        else:
            action = "be retried" if options is None else "go back"
            raise WrongRunState(
                f"the run {run.id!r} cannot {action}: it is {run.state}, not failed"
            )
        return self._version_after_retry(context, run, may_move)

    def _version_after_retry(self, context: Context, run: RunRecord, may_move: bool) -> int | None:
        """Return a retried run's version, or 0 if its host has yet to choose between two.

        Returns None below `Feature.PINNED_RUNS`, and for an unpinned run that may pause again.
        """
        if context.level < Feature.PINNED_RUNS:
            return None
        row = self._runs.versions.of(run)
        current = self._hosts.version
        if row.version in (0, current):
            return current
        if row.is_pinned:
            return 0 if may_move else row.version
        return None if run.state == PAUSED else current

    # -- deletions ----------------------------------------------------------------------------

    @since(Feature.WORKFLOWS)
    @change(key=TEXT, id=TEXT, force=FLAG, asking=PARENT, is_committed=FLAG)
    def delete_run(
        self,
        context: Context,
        key: str,
        id: str,
        *,
        force: bool = False,
        asking: Plain[Parent] | None = None,
        is_committed: bool = False,
    ) -> tuple[int, int] | None:
        """Delete a finished run and return its number and journal length.

        Deleting a run that another run needs requires `force`.

        A failure handler cannot know whether a parent has read the run's error yet, so its deletion
        is deferred until the run is released, and returns None. A handler's deletion arrives as a
        message (`is_committed`) or from a step (`asking`).
        """
        if is_committed:
            run = self._runs.get(key, id)
            if run is not None and run.state in ENDED:
                self._runs.delete_when_freed(context, run)
            return None
        run = self._known(key, id)
        if run.state not in ENDED:
            raise WrongRunState(f"the run {id!r} is {run.state}: cancel it before you delete it")
        is_checked = not force and context.level >= Feature.DEPENDENT_RUNS
        if is_checked and self.dependencies.is_needed(run, _named(asking)):
            if self._is_handler_at(key, _named(asking)):
                self._runs.delete_when_freed(context, run)
                return None
            raise WrongRunState(
                f"the run {id!r} was not deleted: {OBSTACLES[RETAINED]}, and would fail or start "
                "it again. Wait until its parent has completed, delete that first, or use force"
            )
        self._runs.delete(context, run)
        return (run.number, run.entries) if context.level >= Feature.CHECKED_DELETIONS else None

    # -- runs matched by a filter -------------------------------------------------------------

    @_for_dependencies
    @change(key=TEXT, id=TEXT, stage=TUPLE, method=OF_LISTED_RUN, arguments=TUPLE)
    def change_listed(
        self, context: Context, key: str, id: str, stage: Fields, method: str, arguments: Fields
    ) -> list[Any] | str:
        """Apply the change `method` if the run's `stage_of` still starts with `stage`.

        Returns a list containing the result, an empty list if the run has changed, or the obstacle
        that prevents the change.
        """
        run = self._known(key, id)
        if stage_of(run)[: len(stage)] != stage:
            return []
        if context.level >= Feature.DEPENDENT_RUNS:
            if obstacle := self._obstacle_to(run, method, arguments):
                return obstacle
        return [self.apply(method, arguments, context)]

    @_for_dependencies
    @query(runs=RUN_KEYS)
    def run_dependencies(self, runs: Sequence[RunKey]) -> list[Plain[RunDependencies]]:
        """Return each run's `RunDependencies`, which are empty for a missing run."""
        found = (self._runs.get(key, id) for key, id in runs)
        describe = self.dependencies.describe
        return [plain_row(RunDependencies() if run is None else describe(run)) for run in found]

    def _obstacle_to(self, run: RunRecord, method: str, arguments: Fields) -> str:
        if method in _RETRIES:
            return self.dependencies.retry_obstacle(run)
        if method == "actors.delete_run":
            return self.dependencies.deletion_obstacle(run)
        self._changes[method].check(arguments)
        _, _, order_or_force, *_ = arguments
        return self.dependencies.cancellation_obstacle(run, order_or_force in (END_RUN, True))


def _named(asking: Plain[Parent] | None) -> Parent | None:
    return None if asking is None else parser_of(Parent)(asking)
