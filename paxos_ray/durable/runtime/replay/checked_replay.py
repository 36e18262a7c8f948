"""Replays a run and checks whether new code would interpret its journal differently.

The other functions here also try other code on a run without side effects (rule "fit comes first").
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.state.actor_loading import with_changes
from paxos_ray.durable.runtime.state.storing import Instance
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.client.request_names import describe_signal
from paxos_ray.durable.workflows.execution import Execution
from paxos_ray.durable.workflows.journal import Misfit, Version
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.replay.replay import rehearse, replay_journal
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.classes.running_method import outside_workflow
from paxos_ray.machines.errors import InvalidArguments, MigrationFailed, UnknownObject, format_error
from paxos_ray.machines.user_code.changed_classes import Mismatch
from paxos_ray.system import real_time

type _Waiting = tuple[
    str, Callable[[], object]
]  # the name of a value, and a function that loads it


class CheckedReplay:
    """Replays and checks the run `loaded`, which was loaded in `turn` and must be active.

    `runner_of` returns the runner for an earlier version or raises `Misfit`. For `needs_import`,
    see `EarlierCode`.
    """

    def __init__(
        self,
        turn: Turn,
        history: History,
        loaded: LoadedRun,
        runner_of: Callable[[int], Runner],
        needs_import: Callable[[int], bool],
    ) -> None:
        assert turn.journal is not None
        self._turn = turn
        self._history = history
        self._loaded = loaded
        self._runner_of = runner_of
        self._needs_import = needs_import
        self._known = known = turn.journal.version
        # Unless a run is pinned, the store forgets its version when it fails.
        self._has_lost_code = history.entries[-1].kind == journal.RETRY and not known.is_pinned
        self._may_be_new = self._has_lost_code or known.version not in (0, loaded.runner.version)

    def complete(self, now_ms: int | None) -> None:
        """See `replay_journal`."""
        loaded = self._loaded
        execution = loaded.execution
        has_begun = len(self._history.entries) > 1
        is_new = self._may_be_new
        if is_new and has_begun and execution.version < Version.FUNCTIONS:
            earlier = self._earlier_runner()
            is_new = earlier is None or earlier.code.fingerprint != loaded.runner.code.fingerprint
            if is_new and earlier is not None:
                self._supplement_history()
        # An earlier release may have let the run continue with a renamed field.
        if is_new or not has_begun or execution.version >= Version.NO_RENAMES:
            loaded.workflow.refuse_renames()
        if is_new:
            self._check_signals()
        replay_journal(execution, self._history, now_ms, self._content_misfit)
        if is_new:
            check_waiting_values(self._turn, self._history, loaded, self._known.is_pinned)

    def _check_signals(self) -> None:
        """Check signals up front, or the method could catch a load error and take a new path."""
        for entry in self._history.entries:
            if entry.kind == journal.SIGNAL and (why := self._loaded.workflow.mismatch_in(entry)):
                raise Misfit(f"its {describe_signal(entry.name)} cannot be loaded: {why}")

    def _supplement_history(self) -> None:
        """Fill in what an earlier release's journal is missing by replaying the earlier code."""
        history = self._history
        if (earlier := self._rehearse_earlier(is_recording=True)) is not None:
            history.functions = dict(earlier.functions.unrecorded)
            if earlier.version < Version.CONTENTS:
                binding = history.binding_keys()
                contents = earlier.arguments.unrecorded
                history.contents = {key: each for key, each in contents if key in binding}

    def _content_misfit(self) -> str:
        """Describe any mismatch in the content of step arguments (rule "same content").

        The earlier code is replayed between two replays of the current code. If those two read the
        same time from a clock, the earlier code did too.
        """
        earlier = self._rehearse_earlier() if self._may_be_new else None
        second = self._rehearse(self._loaded.runner).arguments
        first = self._loaded.execution.arguments
        if not self._may_be_new:  # the current code is the last code known to be compatible
            return first.misfit(second, earlier=second)
        return first.misfit(second, None if earlier is None else earlier.arguments)

    def _earlier_runner(self) -> Runner | None:
        """Return the runner for the run's last compatible code, if it can be loaded."""
        if not self._has_lost_code:
            with suppress(Misfit, UnknownObject), timeout_suspended(self._turn), outside_workflow():
                if self._may_import() or not self._needs_import(self._known.version):
                    return self._runner_of(self._known.version)
        return None

    def _may_import(self) -> bool:
        """Return whether the earlier code may be imported for this check.

        A second import could reset a library's defaults, and only pinning opts in to one. Without
        the earlier code, the check is stricter, except for journals from earlier releases.
        """
        loaded = self._loaded
        has_pinning = self._known.is_pinned or bool(loaded.runner.code.pinned)
        return has_pinning or loaded.execution.version < Version.FUNCTIONS

    def _rehearse_earlier(self, is_recording: bool = False) -> Execution | None:
        """Replay a copy of the run with the earlier code, or return None if it cannot."""
        actor = self._turn.actor
        method = self._turn.method
        runner = self._earlier_runner()
        if runner is None or actor.version > runner.code.generation:
            return None
        # A deployment stores only the name of an installed class.
        present = self._loaded.runner.code.functions.get(method)
        if runner.code.functions.get(method) is present or runner.needs_migration(actor):
            return None
        with suppress(Misfit, InvalidArguments, MigrationFailed):
            return self._rehearse(runner, is_recording)
        return None

    def _rehearse(self, runner: Runner, is_recording: bool = False) -> Execution:
        """Replay a copy of the run without side effects. Each replay gets the full timeout."""
        turn = self._turn
        first = self._loaded.execution
        turn.timed_from = real_time.monotonic()
        copy = LoadedRun(runner, turn, self._history.entries[0])
        execution = copy.execution
        if is_recording:
            execution.reads_functions = execution.reads_contents = True
        if first.arguments.is_unsure:
            copy.note_given()
        with copy.active(turn):
            try:
                rehearse(execution, self._history)
            finally:
                execution.unwind()
                turn.timed_from = real_time.monotonic()
        return execution


def check_waiting_values(turn: Turn, history: History, loaded: LoadedRun, can_stay: bool) -> None:
    """Raise `Misfit` unless a replayed run can load the values it has not received yet.

    `can_stay` says whether the run can keep its earlier code. If not, only changed fields count.
    """
    signals = _waiting_signals(turn, loaded) if can_stay else ()
    for subject, load in chain(signals, _waiting_values(turn, history, loaded)):
        try:
            load()
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            if can_stay or isinstance(error, Mismatch):
                raise Misfit(f"{subject} cannot be loaded: {format_error(error)}") from None


def check_detached(history: History, earlier: Callable[[], ActorClass], new: LoadedRun) -> None:
    """Raise `Misfit` if a running detached step could return a value that `new` cannot load.

    The step is still running the code that `earlier` returns.
    """
    running = [key for key, each in history.unfinished.items() if each.is_detached]
    if not running:
        return
    try:
        layouts = earlier().layouts
    except Misfit:  # the run could not keep its earlier code either
        return
    for (module, name), layout in layouts.items():
        if new.runner.code.layouts.get((module, name)) != layout:
            raise Misfit(
                f"its detached step {journal.name_in(running[0])} still runs with the earlier "
                f"code, and the class {name} has changed since. Move it when that step has ended"
            )


def _waiting_signals(turn: Turn, loaded: LoadedRun) -> Iterator[_Waiting]:
    mail = [each.delivery.entry for each in (turn, *turn.delivery.signals)]
    for entry in (*loaded.execution.inbox.unread(), *mail):
        if entry is not None and entry.kind == journal.SIGNAL:
            yield f"its unread {describe_signal(entry.name)}", partial(loaded.workflow.load, entry)


def _waiting_values(turn: Turn, history: History, loaded: LoadedRun) -> Iterator[_Waiting]:
    load = loaded.workflow.load
    for step in loaded.execution.open_steps:
        name = step.target.name
        if step.key in history.late:
            yield f"the result of the step {name}", partial(load, history.late[step.key])
        if step.key in history.with_checkpoint or step.key in history.ever_detached:
            with timeout_suspended(turn):
                stored = loaded.runner.read_checkpoint(turn, step.tag)
            if stored is not None:
                load_value = loaded.runner.code.strictly().load_value
                yield f"the checkpoint of the step {name}", partial(load_value, *stored)


def after_migration(runner: Runner, migration: Outcome) -> Runner:
    """Return a copy of a runner that sees the actor as it would be after `migration`."""

    def load(turn: Turn, instance: Instance) -> object:
        actor = Actor(turn.actor.key, turn.actor.slot, migration.state, migration.version)
        actor.buffers = migration.buffers
        return runner.load(replace(turn, actor=actor), instance)

    def read_items(turn: Turn, request: PageRequest) -> ItemsPage:
        return with_changes(runner.read_items(turn, request), request.collection, migration)

    migrated: Any = copy(runner)
    migrated.load = load
    migrated.read_items = read_items
    return migrated  # type: ignore[no-any-return]
