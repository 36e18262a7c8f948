"""Replays a run and checks whether new code would interpret its journal differently."""

from collections.abc import Callable
from contextlib import suppress

from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.interfaces import WorkflowRunner
from paxos_ray.durable.runtime.loaded_run import LoadedRun, timeout_suspended
from paxos_ray.durable.runtime.replay.trials import check_waiting_values
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.client.request_names import describe_signal
from paxos_ray.durable.workflows.execution import Execution, Misfit
from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.replay.replay import Replay
from paxos_ray.machines.classes.running_method import outside_workflow
from paxos_ray.machines.errors import InvalidArguments, MigrationFailed, UnknownObject
from paxos_ray.system import real_time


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
        runner_of: Callable[[int], WorkflowRunner],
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
        """See `Replay.complete`."""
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
        Replay(execution, self._history).complete(now_ms, self._content_misfit)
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

    def _earlier_runner(self) -> WorkflowRunner | None:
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

    def _rehearse(self, runner: WorkflowRunner, is_recording: bool = False) -> Execution:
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
                Replay(execution, self._history).rehearse()
            finally:
                execution.unwind()
                turn.timed_from = real_time.monotonic()
        return execution
