"""Copies an open run's `self` and runs live queries on the copy.

Nothing here modifies the run. Its steps keep running during the copy, and so does its method if the
copying turn is cancelled. See `host.queries`.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Container, Sequence
from copy import copy as shallow_copy
from functools import partial
from typing import Any, Final

from paxos_ray.durable.code.import_guard import import_guard
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.owner import CollectionCopier, current_collections
from paxos_ray.durable.data.protocol import NO_RESULT
from paxos_ray.durable.host.slots import ActiveRun, Actor, Turn
from paxos_ray.durable.host.turns.failures import failure
from paxos_ray.durable.host.turns.turn_results import NOT_BEGUN, Outcome, RunCopy
from paxos_ray.durable.runtime.import_waits import ImportPending
from paxos_ray.durable.runtime.loaded_run import LoadedRun, check_guard
from paxos_ray.durable.runtime.observability.log_records import muted
from paxos_ray.durable.runtime.replay.checked_replay import CheckedReplay, after_migration
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.state.actor_loading import with_changes
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_buffers import Buffers, stored_state
from paxos_ray.durable.states.state_pickling import as_state
from paxos_ray.durable.states.state_splitting import BuffersTooLarge, Packed, PickleTooLarge
from paxos_ray.durable.workflows.journal import BEGIN, Misfit
from paxos_ray.durable.workflows.loop import RunLoop
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.machines.actors.schema.item_rows import EVERYTHING, ItemsPage, PageRequest, size_of
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import CannotSnapshot, TooLarge, TurnCancelled, format_error
from paxos_ray.machines.user_code.applications import turn_imports
from paxos_ray.machines.user_code.reducer import Reduce
from paxos_ray.machines.user_code.reductions.common import attributes_of

_CHANGES_PER_PAGE: Final = 1_000  # reading one item must not load everything a run added

type _Read = Callable[[PageRequest], ItemsPage]


class RunCopies:
    """Creates and queries copies of `runner`'s runs, each limited to `most_bytes`.

    For `runner_of` and `needs_import`, see `CheckedReplay`. Exceptions from user code never escape
    these methods.
    """

    def __init__(
        self,
        runner: Runner,
        runner_of: Callable[[int], Runner],
        needs_import: Callable[[int], bool],
        most_bytes: int,
    ) -> None:
        self._runner = runner
        self._runner_of = runner_of
        self._needs_import = needs_import
        self._most_bytes = most_bytes

    def make(self, turn: Turn) -> Outcome:
        """Run a `COPY` turn."""
        try:
            if turn.instance is None:
                made = self._replayed(turn)
            else:
                loaded = turn.instance.loaded
                made = self._copy(turn, loaded, loaded.runner, ())
            if turn_imports.failure:  # the method may have received the error instead of a value
                raise ImportPending(turn_imports.failure)
        except BaseException as error:  # noqa: BLE001 - a replay can raise anything
            why = str(error) if isinstance(error, Misfit) else format_error(error)
            why = f"the run {turn.run_id!r} cannot be replayed for a live query: {why}"
            refusal = failure(CannotSnapshot(why))
            may_pass = isinstance(error, ImportPending | TurnCancelled) or turn_imports.failure
            if may_pass or not isinstance(error, Misfit):
                return refusal
            made = RunCopy(refusal=refusal)
        finally:
            turn.instance = None
        return Outcome(NO_RESULT, copy=made)

    def answer(self, query: Turn) -> Outcome:
        """Run a query on its copy of a run. On entry, `query.actor` has the stored state."""
        made = query.copy
        assert made is not None
        if made.runner is not None and query.method not in made.runner.code.queries:
            return self._runner.run(query)
        if made.refusal is not None:
            return made.refusal
        query.actor.state = made.state
        query.actor.buffers = made.buffers
        query.actor.version = made.runner.code.generation
        query.actor.constants = made.constants or {}
        if made.runner is not self._runner:
            import_guard.set(made.runner.code.import_guard())  # each turn has its own context
        read = _overlay_changes(partial(self._runner.read_items, query), made.changes)
        return _reading(made.runner, read).run(query)

    def _replayed(self, turn: Turn) -> RunCopy:
        """Replay a run with the code that will resume it. May raise any exception."""
        assert turn.journal is not None
        history = History(turn.journal.rows)
        if not any(entry.kind == BEGIN for entry in history.entries):
            return NOT_BEGUN
        known = turn.journal.version
        runner = self._runner
        if known.is_pinned and known.version != runner.version:
            with timeout_suspended(turn):
                runner = self._runner_of(known.version)
        if turn.actor.version > runner.code.generation and known.is_pinned:
            raise Misfit("newer code has changed its actor")
        read = partial(self._runner.read_items, turn)
        silent: Any = _silent(runner, read)
        below = []
        if runner.needs_migration(turn.actor):
            below.append(runner.migration_for(turn))
            silent = after_migration(silent, below[0])
        replay = _activation_for(turn)
        with muted():
            loaded = LoadedRun(silent, replay, history.entries[0])
            with loaded.active(turn):  # this turn's timeout excludes reading large values
                try:
                    self._check(replay, history, loaded, read)
                    return self._copy(turn, loaded, runner, below)
                finally:
                    loaded.execution.unwind()

    def _check(self, replay: Turn, history: History, loaded: LoadedRun, read: _Read) -> None:
        """Replay the journal entries, or raise `Misfit`."""

        def runner_of(version: int) -> Runner:
            return _silent(self._runner_of(version), read)

        if loaded.guard:
            check_guard(loaded.guard, reads_files=True)
        CheckedReplay(replay, history, loaded, runner_of, self._needs_import).complete(None)
        if loaded.guard:
            check_guard(loaded.guard, reads_files=False)
        main = loaded.execution.main
        if main is not None and main.done() and not main.cancelled():
            if isinstance(error := main.exception(), Exception):
                raise Misfit(f"the code raises {format_error(error)}")

    def _copy(
        self, turn: Turn, loaded: LoadedRun, runner: Runner, below: Sequence[Outcome]
    ) -> RunCopy:
        """Copy a run's actor. `below` holds any unstored migration that the run has seen."""
        read = _overlay_changes(partial(self._runner.read_items, turn), below)
        copier = CollectionCopier(loaded.instance.collections, read)

        def reduce(value: Any) -> tuple[Any, ...] | None:
            if isinstance(value, DurableCollection):
                return copier.reduce(value)
            if isinstance(value, asyncio.Future | RunLoop):
                raise TypeError("it has a task or a future, or something that has waited for one")
            return runner.code.reducer.reduce(value)

        token = current_context.set(loaded.context)  # determines which version is pickled
        try:
            state_copier = StateCopier(
                runner.code, loaded.instance.object, reduce, self._most_bytes
            )
            pickled, buffers = packed = state_copier.pack(loaded.instance.buffers)
            _try_loading(runner, packed)
            state = stored_state(pickled, buffers)
            items = copier.changes()
            size = len(state) + sum(size_of(each.keys, each.items) for each in items)
            if size > self._most_bytes:
                limit = copy_limit(self._most_bytes)
                raise TooLarge(f"with its changed items it has {size:,} bytes. {limit}")
        except (CannotSnapshot, TooLarge) as error:
            why = f"a live query cannot copy `self` of the run {turn.run_id!r}: {error}"
            return RunCopy(runner, refusal=failure(type(error)(why)))
        finally:
            current_context.reset(token)
        changes = Outcome(NO_RESULT, version=runner.code.generation, items=items)
        size += sum(size_of(part.keys, part.items) for each in below for part in each.items)
        constants = runner.transients.for_copy(loaded.instance.object)
        return RunCopy(runner, state, (*below, changes), size, buffers=buffers, constants=constants)


def _try_loading(runner: Runner, packed: Packed) -> None:
    """Raise `CannotSnapshot` if a copy cannot be loaded.

    If this were left to the query, its error would blame the stored state.
    """
    pickled, buffers = packed
    token = current_collections.set(runner.states.new_collections())
    try:
        runner.code.load(pickled, runner.code.generation, is_copy=True, buffers=buffers)
    except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
        raise CannotSnapshot(f"its pickle cannot be loaded: {format_error(error)}") from None
    finally:
        current_collections.reset(token)


def _activation_for(turn: Turn) -> Turn:
    """Return a stand-in activation whose actor is loaded normally, with working handles."""
    assert turn.journal is not None
    known = turn.actor
    actor = Actor(known.key, known.slot, known.state, known.version, known.timers)
    actor.tenant = known.tenant
    actor.constants = known.constants
    actor.buffers = known.buffers or turn.buffers
    replay = Turn.resumption(actor)
    replay.make_activation(ActiveRun(turn.run_id))
    replay.method = turn.journal.method
    replay.journal = turn.journal
    return replay


def _reading(runner: Runner, read: _Read) -> Runner:
    """Return a copy of a runner that reads all items through `read`."""
    changed = shallow_copy(runner)
    changed.read_items = lambda _, request: read(request)
    return changed


def _silent(runner: Runner, read: _Read) -> Runner:
    """Return a copy of a runner for a replay, leaving warnings to the run's next activation."""
    changed: Any = _reading(runner, read)
    changed.warn = changed.report_mistake = lambda *_: None
    return changed  # type: ignore[no-any-return]


def _overlay_changes(read: _Read, outcomes: Sequence[Outcome]) -> _Read:
    """Return a function that reads items with these outcomes' changes applied."""
    for outcome in outcomes:
        read = partial(_read_changed, read, outcome)
    return read


def _read_changed(read: _Read, outcome: Outcome, request: PageRequest) -> ItemsPage:
    number = request.collection
    start, end = request.start, request.end
    is_new = False
    for changes in outcome.items:
        if changes.collection == number:
            is_new |= EVERYTHING in changes.removed
            low = bisect_left(changes.keys, start)
            high = bisect_left(changes.keys, end)
            if high - low > _CHANGES_PER_PAGE and request.reverse:
                start = changes.keys[high - _CHANGES_PER_PAGE]
            elif high - low > _CHANGES_PER_PAGE:
                end = changes.keys[low + _CHANGES_PER_PAGE]
    page = ItemsPage(start, end, [], []) if is_new else read(request._replace(start=start, end=end))
    return with_changes(page, number, outcome)


# -- state copies --------------------------------------------------------------------------
#
# Pickles the actor of an open run, for a live query.
#
# `ActorClass.pack` removes the transient attributes from an actor while it pickles it. That is safe
# after a turn, but the steps of an open run may be using the actor in other threads. So here the
# actor stays untouched, and the transient attributes are left out of its reduction instead.


class StateCopier:
    """Pickles the state of `actor`, up to `most_bytes`. `reduce` replaces the reducer of `code`."""

    def __init__(self, code: ActorClass, actor: Any, reduce: Reduce, most_bytes: int) -> None:
        self._code = code
        self._actor = actor
        self._reduce = reduce
        self._most_bytes = most_bytes

    def pack(self, earlier: Buffers | None) -> Packed:
        """See `ActorClass.pack`. Buffers do not count toward the limit."""
        splitter = self._code.splitter
        split = partial(
            splitter.pack, self._reduce_part, earlier, None, most_bytes=self._most_bytes
        )
        try:
            packed = None
            # Use the same form that a turn would produce, so a query can quickly tell that it
            # changed nothing.
            if self._code.has_only_attributes:
                packed = splitter.pack_plain(self._attributes(), earlier, self._most_bytes)
            return packed or as_state(split, self._actor)
        except BuffersTooLarge as error:
            raise TooLarge(str(error)) from None
        except PickleTooLarge:
            why = f"it is too large{self._advice()}. {copy_limit(self._most_bytes)}"
            raise TooLarge(why) from None
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            raise CannotSnapshot(format_error(error) + self._advice()) from None

    def _attributes(self) -> Any:
        return _without(self._code.transients, attributes_of(self._actor))

    def _reduce_part(self, value: Any) -> tuple[Any, ...] | None:
        reduced = self._reduce(value)
        transients = self._code.transients
        if value is not self._actor or not transients:
            return reduced
        make, arguments, *rest = reduced or value.__reduce_ex__(5)
        if rest:  # the third item of a reduction is the object's state
            rest[0] = _without(transients, rest[0])
        return make, arguments, *rest

    def _advice(self) -> str:
        """Return a hint naming the first attribute that cannot be pickled within the limit."""
        measure = partial(
            self._code.splitter.pickle_size, self._reduce_part, most_bytes=self._most_bytes
        )
        for name, attribute in self._attributes().items():
            try:
                as_state(measure, attribute)
            except BaseException:  # noqa: BLE001 - pickling can raise anything
                return (
                    f". The cause is `self.{name}`: keep it in a local variable, or declare it "
                    "with @paxos_ray.transient"
                )
        return ""


def copy_limit(most_bytes: int) -> str:
    """Return the sentence that explains the size limit of a copy."""
    return f"The limit is a quarter of cache_bytes, {most_bytes:,}"


def _without(transients: Container[str], state: Any) -> Any:
    """Return a `__getstate__` result without the given attributes."""
    if type(state) is tuple and state:  # (attributes, slots)
        return _without(transients, state[0]), *state[1:]
    if type(state) is not dict:
        return state
    return {name: value for name, value in state.copy().items() if name not in transients}
