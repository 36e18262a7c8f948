"""Decides who may retry, delete or cancel a run, and with which code.

Part of `ActorRuns`. Handlers, parents, commands, the live page and expiry all consult this module.
A method that looks for an *obstacle* returns one of `OBSTACLES` or an empty string.

1. Before a step receives a child's error, it records the delivery. From then on, handlers and
   filters do not retry the child, and it raises no alarm. They also do not retry that child's
   descendants, a cancelled run's descendants, or descendants started before an undo. Such work is
   *given up* unless it is cleanup work.
2. A child retried by its parent keeps its version, unless the parent's own retry allowed the
   current code and nothing has been deployed since. Another attempt at a step always keeps the
   version.
3. A run is kept while another run retains it. Filters and expiry also wait for its handler.
4. A filter cancels a run only when no ancestor has a cancellation in flight. Unless forced, it
   skips cleanup runs.

Nothing is recorded below `Feature.DEPENDENT_RUNS`.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.runs.expiry import RetainedRuns
from paxos_ray.machines.actors.runs.families import Families
from paxos_ray.machines.actors.runs.island_services import IslandServices
from paxos_ray.machines.actors.runs.versions import RunVersions
from paxos_ray.machines.actors.schema.dependency_rows import (
    CLEANING_UP,
    ERROR_DELIVERED,
    FAILED_BEFORE_UPGRADE,
    GIVEN_UP,
    HANDLER_PENDING,
    NO_FACTS,
    PARENT_FIRST,
    RETAINED,
    WAS_CANCELLED,
    RunDependencies,
    RunFacts,
)
from paxos_ray.machines.actors.schema.failure_messages import PINNED_MARK, handler_in
from paxos_ray.machines.actors.schema.family_rows import MAX_ANCESTORS, Link, Parent
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.retention_rows import holder_of_run
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    ENDED,
    FAILED,
    FINAL,
    PAUSED,
    RunKey,
    RunRecord,
)
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.actors.turns.mail import ActorMail
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.table import span

RUN_HANDLE: Final = b"\x8c\x03Run\x94"
"""The pickled class name. A pickle without these bytes contains no `Run`."""

_SEARCHED_FAILURES: Final = 1_000

_FIRST_FAILED_NUMBER: Final = 1 << 48
"""Higher than any run's number, which is what earlier feature levels stored as `failed_number`."""


class Handler(NamedTuple):
    """The `method` that handles a failure, and the `mark` for its message ID.

    `version` is a pinned run's version if the method is a workflow in that code, and 0 otherwise.
    """

    method: str
    is_workflow: bool
    mark: str = ""
    version: int = 0


class _Ancestor(NamedTuple):
    """An ancestor `run`, its `group`'s dependencies, and the `link` that points to it."""

    run: RunRecord
    group: Dependencies
    link: Link


class Dependencies:
    """The dependencies of one group's runs. The store sets the `island`."""

    island: IslandServices

    def __init__(
        self,
        tables: Tables,
        hosts: ActorHosts,
        mail: ActorMail,
        families: Families,
        versions: RunVersions,
    ) -> None:
        self._tables = tables
        self._facts = tables.run_facts
        self._hosts = hosts
        self._mail = mail
        self.families = families
        self._versions = versions
        self.retained = RetainedRuns(tables)
        self.failure_count = 0
        """The total number of run failures. Retries and deletions do not decrease it."""

    # -- facts --------------------------------------------------------------------------------

    def facts_of(self, name: RunKey) -> RunFacts:
        """Return a run's facts, or the defaults."""
        return self._facts.get(name) or NO_FACTS

    def note(self, context: Context, name: RunKey, **facts: Any) -> None:
        """Change these fields of a run's `RunFacts`."""
        if context.level < Feature.DEPENDENT_RUNS:
            return
        if (changed := self.facts_of(name)._replace(**facts)) == NO_FACTS:
            self._facts.pop(name)
        else:
            self._facts.put(name, changed)

    def note_failure(self, context: Context, run: RunRecord) -> None:
        """Count and record a failure (since `Feature.FAILURE_HANDLERS`)."""
        self.failure_count += 1
        number = run.number
        if context.level >= Feature.FAILURE_ORDER:
            number = _FIRST_FAILED_NUMBER + self.failure_count
        self.note(context, (run.key, run.id), failed_number=number)

    def note_retry(self, context: Context, run: RunRecord, may_move: bool) -> None:
        """Record that a failed run is being retried."""
        no_failure = {"failed_number": 0, "handler_message": 0, "handler_run": ""}
        allowed_code = self._current_code() if may_move else 0
        self.note(context, (run.key, run.id), allowed_code=allowed_code, **no_failure)

    def note_delivery(self, context: Context, run: RunRecord) -> None:
        """Record that a step is about to receive a child's error. Ignore other outcomes."""
        name = run.key, run.id
        if run.state == FAILED and self.families.link_of(name) is not None:
            number = self.facts_of(name).failed_number or run.number
            self.note(context, name, failed_number=number, is_delivered=True)

    def is_parent(self, asking: Parent | None, run: RunRecord) -> bool:
        """Return whether `asking` is the parent of `run`."""
        link = self.families.link_of((run.key, run.id))
        if asking is None or link is None:
            return False
        return (link.group, link.key, link.id) == (asking.group, asking.key, asking.id)

    # -- retries ------------------------------------------------------------------------------

    def retry_obstacle(self, run: RunRecord) -> str:
        """Return the reason, if any, that handlers and filters may not retry a run."""
        if run.state != FAILED:
            return ""
        name = run.key, run.id
        facts = self.facts_of(name)
        if facts.is_delivered:
            return ERROR_DELIVERED
        if self.families.retries_of(name).is_cancelled:
            return WAS_CANCELLED
        if not facts.failed_number and self.families.link_of(name) is not None:
            return FAILED_BEFORE_UPGRADE
        return GIVEN_UP if self._is_in_given_up_tree(run) else ""

    def _is_in_given_up_tree(self, run: RunRecord) -> bool:
        if self.families.is_given_up((run.key, run.id)):
            return True
        for parent, group, link in self._ancestors(run):
            if link.is_cleanup:
                return False
            if group.is_given_up(parent) or group.families.is_given_up((parent.key, parent.id)):
                return True
        return False

    def give_up_children(self, run: RunRecord) -> None:
        """Give up a run's current children in all groups."""
        for group in self._groups():
            group.families.give_up((self.group_id, run.number))

    def is_given_up(self, run: RunRecord) -> bool:
        """Return whether a run was cancelled, or failed with an error that a step received."""
        if run.state != FAILED:
            return run.state == CANCELLED
        name = run.key, run.id
        return self.facts_of(name).is_delivered or self.families.retries_of(name).is_cancelled

    def may_move_with_parent(self, child: RunRecord) -> bool:
        """Return whether a failed child may use the current code if its parent retries it."""
        if self.families.retries_of((child.key, child.id)).is_due_at_once:
            return False
        parent, group, _ = next(self._ancestors(child))
        return group.facts_of((parent.key, parent.id)).allowed_code == self._current_code()

    def _current_code(self) -> int:
        """Return a number that changes when any group deploys, as a child may be in any."""
        return sum(group.version for group in self._groups())

    @property
    def delivered_count(self) -> int:
        """The number of failed runs that raise no alarm because steps received their errors."""
        return self._tables.failed_per_delivery.get(1, 0)

    def latest_failures(self, most: int) -> list[RunRecord]:
        """Return the runs that failed most recently, latest first.

        A failure that was delivered to a parent or predates `Feature.FAILURE_ORDER` is found only
        among the newest runs.
        """
        tables = self._tables
        by_failure = first(tables.undelivered_failures.items(None, None, reverse=True), most)
        by_creation = first(tables.runs_by_state.items(*span(FAILED), reverse=True), most)
        runs = {name: tables.runs[name] for _, name in (*by_failure, *by_creation)}
        return sorted(runs.values(), key=lambda run: run.changed_ms, reverse=True)[:most]

    def alarming_failure(self) -> RunRecord | None:
        """Return the failed run to name in the alarm, or None if there is no alarm.

        Prefers the latest failure whose error no step received, then one from before the upgrade.
        """
        tables = self._tables
        if tables.runs_per_state.get(FAILED, 0) == self.delivered_count:
            return None
        for _, name in tables.undelivered_failures.items(None, None, reverse=True):
            return tables.runs[name]
        if not self.delivered_count:
            return self.latest_failures(1)[0]
        # Runs that failed before the upgrade are older than nearly all others.
        for _, name in first(tables.runs_by_state.items(*span(FAILED)), _SEARCHED_FAILURES):
            if not self.facts_of(name).is_delivered:
                break
        return tables.runs[name]

    # -- deletions ----------------------------------------------------------------------------

    def note_deletion(self, context: Context, run: RunRecord) -> None:
        """Prepare for a run's deletion, so that given-up children stay given up."""
        may_be_given_up = run.state != COMPLETED or self._tables.children_per_parent
        if may_be_given_up and context.level >= Feature.DEPENDENT_RUNS:
            if self._has_children(run) and (
                self.is_given_up(run) or self._is_in_given_up_tree(run)
            ):
                self.give_up_children(run)
        self._facts.pop((run.key, run.id))

    def retain_for_parent(self, run: RunRecord) -> None:
        """Make a run's parent retain it if it has no holder.

        A step retains only the runs of calls that use the step's own idempotency keys.
        """
        if not self.retained.is_retained(run.key, run.id) and (holder := self._parents_holder(run)):
            self.retained.add(holder, run.key, run.id)

    def pass_on_holdings(self, run: RunRecord) -> None:
        """Let a run's parent retain the runs it holds, because it is returning a run handle."""
        if heir := self._parents_holder(run):
            for group in self._groups():
                group.retained.copy(holder_of_run(self.group_id, run.key, run.id), heir)

    def pass_on_late_child(self, name: RunKey) -> None:
        """Apply `pass_on_holdings` to a child whose start was sent with its parent's result."""
        if (run := self._tables.runs.get(name)) is not None:
            parent, group, _ = next(self._ancestors(run))
            if heir := group._parents_holder(parent):  # noqa: SLF001 - same class
                self.retained.add(heir, *name)

    def _parents_holder(self, run: RunRecord) -> str:
        """Return the parent's holder if it can continue or be retried, or an empty string."""
        parent = next(self._ancestors(run), None)
        if parent is None or parent.run.state in FINAL:
            return ""
        return holder_of_run(parent.group.group_id, parent.run.key, parent.run.id)

    def is_needed(self, run: RunRecord, asking: Parent | None = None) -> bool:
        """Return whether any run other than `asking` can still look up `run`."""
        own: tuple[str, ...] = ()
        if asking is not None and (group := self._of_group(asking.group)) is not None:
            own = (holder_of_run(group.group_id, asking.key, asking.id),)
        holders = self.retained.present_holders(run.key, run.id)
        return any(not holder.startswith(own) for holder in holders)

    def deletion_obstacle(self, run: RunRecord) -> str:
        """Return the reason, if any, that filters and expiry may not delete a run."""
        if self.is_needed(run):
            return RETAINED
        return HANDLER_PENDING if self.awaits_handler(run) else ""

    def handler_of(self, run: RunRecord) -> Handler | None:
        """Return the handler from a pinned run's code, falling back to its host's code.

        During a deployment, the actor's host may not have the current code's methods.
        """
        hosts = self._hosts
        hosted: Any = hosts.deployment_of(hosts.version_for(run.key)) or hosts.deployment
        workflows = hosted.get("workflows", ())
        version = self._versions.of(run)
        if version.is_pinned:
            own: Any = hosts.deployment_of(version.version)
            if method := handler_in(own, run.method):
                if method in own["workflows"] or method in workflows:
                    pinned = version.version if method in own["workflows"] else 0
                    return Handler(method, method in workflows, version=pinned)
                return Handler(method, is_workflow=False, mark=f"{PINNED_MARK}{version.version}")
        method = handler_in(hosted, run.method)
        return Handler(method, method in workflows) if method else None

    def awaits_handler(self, run: RunRecord) -> bool:
        """Return whether a run has failed and its handler has not finished."""
        if run.state != FAILED:
            return False
        facts = self.facts_of((run.key, run.id))
        if not facts.failed_number:
            return self._may_await_handler(run)
        if facts.handler_run:
            handler = self._tables.runs.get((run.key, facts.handler_run))
            return handler is not None and handler.state not in ENDED
        return self._is_in_mail(run, facts.handler_message)

    def _may_await_handler(self, failed: RunRecord) -> bool:
        """Return whether a run that failed before the upgrade may have a pending handler.

        Scanning the actor's messages would be too slow, so this assumes that any of them could be
        for the handler, unless the first one is a later start.
        """
        runs = self._tables.runs
        mail = next(self._mail.for_actor(failed.key), None)
        queued = None if mail is None else runs.get((failed.key, mail.id))
        has_mail = mail is not None and (queued is None or queued.created_ms <= failed.changed_ms)
        active = self._tables.active_runs.get(failed.key)
        handler = self.handler_of(failed) if has_mail or active else None
        if handler is None:
            return False
        return has_mail or (active is not None and runs[active].method == handler.method)

    # -- cancellations ------------------------------------------------------------------------

    def cancellation_obstacle(self, run: RunRecord, force: bool) -> str:
        """Return the reason, if any, that a filter may not cancel a run now."""
        ancestors = list(self._ancestors(run))
        if not force and any(each.link.is_cleanup for each in ancestors):
            return CLEANING_UP
        if self.island.is_held:  # the first host receives all cancellations before any step runs
            return ""
        is_early = any(each.group.awaits_cancellation(each.run) for each in ancestors)
        return PARENT_FIRST if is_early else ""

    def awaits_cancellation(self, run: RunRecord) -> bool:
        """Return whether a cancellation is in flight to a run that can receive it."""
        if run.state in ENDED or run.state == PAUSED:
            return False
        return self._is_in_mail(run, self.facts_of((run.key, run.id)).cancellation)

    # -- shared -------------------------------------------------------------------------------

    @property
    def group_id(self) -> str:
        """The group's ID."""
        return self._hosts.group_id

    @property
    def version(self) -> int:
        """The version of the group's current code."""
        return self._hosts.version

    def describe(self, run: RunRecord) -> RunDependencies:
        """Return a run's dependencies for commands and the live page."""
        ancestors = tuple(each.run.number for each in self._ancestors(run) if each.group is self)
        may_move = run.state in (FAILED, PAUSED) and self._may_move(run)
        if run.state not in ENDED:
            return RunDependencies(may_go_on=True, ancestors=ancestors, may_move=may_move)
        obstacle = self.retry_obstacle(run)
        retries = self.families.retries_of((run.key, run.id))
        by_parent = retries.is_due_at_once and not retries.is_cancelled
        by_handler = not obstacle and self.awaits_handler(run)
        may_go_on = by_parent or by_handler
        return RunDependencies(
            obstacle, self.deletion_obstacle(run), may_go_on, ancestors, may_move
        )

    def _may_move(self, run: RunRecord) -> bool:
        """Return whether a retry could move a pinned run or a descendant to other code.

        Descendants are not searched, so any failed run on older code is assumed to be one.
        """
        row = self._tables.run_versions.get((run.key, run.id))
        if row is not None and row.is_pinned and row.version != self.version:
            return True
        return self._has_children(run) and any(each.has_failed_old_code for each in self._groups())

    @property
    def has_failed_old_code(self) -> bool:
        """Whether any failed run is pinned to an earlier version."""
        uses = self._hosts.kept.uses
        return any(use.failed for version, use in uses.items() if version != self.version)

    def _has_children(self, run: RunRecord) -> bool:
        parent = self.group_id, run.number
        return any(group.families.count_children(parent) for group in self._groups())

    def _ancestors(self, run: RunRecord) -> Iterator[_Ancestor]:
        """Yield a run's nearest ancestors, from its parent until one is missing."""
        tables = self._tables
        for _ in range(MAX_ANCESTORS):
            link = tables.links.get((run.key, run.id))
            if link is None or (group := self._of_group(link.group)) is None:
                return
            tables = group._tables  # noqa: SLF001 - same class
            parent = tables.runs.get((link.key, link.id))
            if parent is None or (group.group_id, parent.number) != link.parent_id:
                return
            yield _Ancestor(parent, group, link)
            run = parent

    def _groups(self) -> Iterator[Dependencies]:
        return (store.dependencies for store in self.island.stores.values())

    def _of_group(self, name: str) -> Dependencies | None:
        store = self.island.stores.get(name)
        return None if store is None else store.dependencies

    def _is_in_mail(self, run: RunRecord, number: int) -> bool:
        return number > 0 and self._mail.get(slot_of(run.key), number) is not None
