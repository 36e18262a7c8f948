"""Runs a workflow's next activation in this process and discards the outcome.

This reuses the host's activation code. An activation only describes its effects; the host commits
them and then starts the steps. A dry run therefore only has to override the few things that an
activation does directly.
"""

from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import Context
from functools import partial
from threading import TIMEOUT_MAX, Event, Thread
from types import SimpleNamespace
from typing import Any, override

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.read_batches import Consistency
from paxos_ray.client.response import Response
from paxos_ray.durable.checking.stored_runs import StoredCall, StoredRun
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.durable.data.protocol import NO_RESULT
from paxos_ray.durable.host.slots import ActiveRun, Actor, Slot, Turn
from paxos_ray.durable.host.turns.outcomes import unpack_timers
from paxos_ray.durable.host.turns.turn_results import Outcome, RunUpdate
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.diagnostics.misuse import check_arguments
from paxos_ray.durable.runtime.diagnostics.notices import Notices
from paxos_ray.durable.runtime.diagnostics.watched_activations import EffectWatch
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.observability.monitor import line_of
from paxos_ray.durable.runtime.replay.earlier_code import EarlierCode
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.state.actor_loading import with_changes
from paxos_ray.machines.actors.calls import Store, wire_name
from paxos_ray.machines.actors.schema.answers import LoadedActor
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.actors.schema.keys import decode_key, slot_of
from paxos_ray.machines.actors.schema.rows import CREATIONS
from paxos_ray.machines.actors.schema.run_rows import CANCELLED, FAILED, PAUSED, RunVersion
from paxos_ray.machines.classes.running_method import outside_workflow
from paxos_ray.machines.errors import InvalidArguments, InvalidClass, NestedCall
from paxos_ray.machines.operations import Operation
from paxos_ray.wire.errors import PaxosError, TimedOut


class ReadOnlyClient(Client):
    """The client that handles in user code use during a check.

    Reads through `client` as if the group `name` already had `deployment`.

    Rejects all writes. Also rejects queries to durable actors, because a query can create or
    migrate its actor.
    """

    is_in_host = True

    def __init__(self, client: Client, name: str, deployment: Deployed) -> None:
        self._real = client
        self._description = name, wire_name(Store.deployment)
        self._deployment = deployment
        # These cache the methods of classes. The new class's must not leak into the program.
        self.callers = {}
        self.recipients = {}
        self.refusals = 0
        """The number of calls rejected so far. User code may catch the errors."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    @property
    def flow_control(self) -> FlowControl:  # type: ignore[override]
        """Raise `NestedCall`. Every write and actor call goes through flow control first."""
        self.refusals += 1
        raise NestedCall("a check of runs cannot change an object, or call an actor")

    @override
    def read(
        self,
        query: Operation,
        patience_s: float | None = None,
        consistency: Consistency = "linearizable",
    ) -> Response[Any]:
        if query[:2] != self._description:
            return self._real.read(query, patience_s, consistency)
        response: Response[Any] = Response()
        response.set_result(self._deployment)
        return response

    @override
    async def read_async(
        self,
        query: Operation,
        patience_s: float | None = None,
        consistency: Consistency = "linearizable",
    ) -> Response[Any]:
        return await self._real.read_async(query, patience_s, consistency)


class DryNotices(Notices):
    """Logs warnings about the code, but not about turns, which are discarded."""

    @override
    def message_failed(self, turn: Turn, kind: type, error: str, is_dead: bool) -> None:
        pass

    @override
    def unread_signals(self, key: str, run_id: str, names: list[str]) -> None:
        pass

    @override
    def run_mistake(self, key: str, run_id: str, text: str, *values: object) -> None:
        pass

    @override
    def alarm(self, text: str) -> None:
        self.warn(text)


class DryActivations(Activations):
    """Activations that store nothing and export no spans."""

    _has_spans = False

    @override
    def _instance_of(self, loaded: LoadedRun) -> object:
        return SimpleNamespace(loaded=loaded)  # its own thread unwinds it before the check ends

    @override
    def _payload_for(self, turn: Turn, pickled: bytes, is_call: bool) -> bytes:
        return b""  # a large payload would be stored


class _Items:
    """An actor's collections, overlaid with its migration's changes."""

    def __init__(self, read_stored: Callable[[PageRequest], ItemsPage]) -> None:
        self._read_stored = read_stored
        self.migration = Outcome(NO_RESULT)
        self.error: PaxosError | None = None
        """The error from a failed read. It is not the fault of the code being checked."""

    def read(self, request: PageRequest) -> ItemsPage:
        try:
            with outside_workflow():
                page = self._read_stored(request)
        except PaxosError as error:
            self.error = error
            raise
        return with_changes(page, request.collection, self.migration)


class DryRuns:
    """Dry-runs a group's workflow runs against a deployment, one at a time.

    Each run may take up to `limit_s` seconds. Raises `InvalidClass`.
    """

    activations_class: type[DryActivations] = DryActivations
    notices_class: type[DryNotices] = DryNotices

    def __init__(self, client: Client, name: str, deployment: Deployed, limit_s: float) -> None:
        self.client = ReadOnlyClient(client, name, deployment)
        self._limit_s = limit_s
        self._items: _Items  # for the current run
        make = partial(
            Runner,
            self.client,
            name,
            full=dict,
            on_failed_migration=lambda *_: None,
            read_items=lambda _, request: self._items.read(request),
            notices=self.notices_class,
        )
        self._runner = make(deployment)
        self._earlier = EarlierCode(client, self._runner, make)
        cache_bytes = deployment["cache_bytes"]
        self._activations = self.activations_class(
            self._runner, self._earlier.runner_of, cache_bytes
        )
        self._activations.needs_import = self._earlier.needs_import
        self.workflows = self._runner.code.workflows

    def close(self) -> None:
        """Close the migrations' event loops."""
        self._runner.close()
        self._earlier.close()

    def problem_of(
        self, run: StoredRun, read_items: Callable[[PageRequest], ItemsPage]
    ) -> RunUpdate | None:
        """Return what would happen to a run, or None if it could continue.

        Raises `TimedOut` and any error from `read_items`.
        """
        self._items = _Items(read_items)
        return self._activate(run, _actor_of(run.key, run.actor), run.status.version or 0)

    def error_of(self, call: StoredCall) -> str:
        """Return why a stored call does not match its method, or "" if it does."""
        code = self._runner.code
        if call.signal is not None:
            return code.mismatch_in(call.payload)
        if call.method not in code.functions and call.method not in CREATIONS:
            return f"{code.name} has no method {call.method} any more"
        try:
            if call.method in CREATIONS:
                code.constructor_arguments(call.payload)
            else:
                check_arguments(code.functions[call.method], *code.call_arguments(call.payload))
        except InvalidArguments as error:
            return str(error)
        return ""

    def withdraws_timer(
        self, call: StoredCall, stored: LoadedActor, read_items: Callable[[PageRequest], ItemsPage]
    ) -> bool:
        """Return whether the actor's migration cancels or replaces the call's timer.

        Raises the same errors as `problem_of`.
        """
        actor = _actor_of(call.key, stored)
        if not (stored.state and self._runner.needs_migration(actor)):
            return False
        self._items = _Items(read_items)
        turn = Turn.resumption(actor)
        turn.make_activation(ActiveRun(""))  # this turn only migrates the actor
        outcome = self._take_turn(turn, "the migration")
        return outcome.state == b"" or any(order.name == call.timer for order in outcome.timers)

    def _activate(self, run: StoredRun, actor: Actor, version: int) -> RunUpdate | None:
        turn = Turn.resumption(actor)
        turn.make_activation(ActiveRun(run.status.id))
        turn.method = run.journal.method
        is_pinned = run.status.is_pinned and version > 0
        turn.journal = run.journal._replace(version=RunVersion(version, is_pinned))
        outcome = self._take_turn(turn, f"the replay of the run {run.status.id!r}")
        assert outcome.run is not None
        if outcome.run.is_put_off:  # the turn only migrated the actor
            actor.state = outcome.state
            actor.version = outcome.version
            self._items.migration = outcome
            return self._activate(run, actor, version if is_pinned else self._runner.version)
        was_deleted = outcome.run.state == CANCELLED and outcome.state == b""  # by a migration
        return outcome.run if was_deleted or outcome.run.state in (PAUSED, FAILED) else None

    def _take_turn(self, turn: Turn, subject: str) -> Outcome:
        """Run a turn in its own thread: it may hang, and the caller may have an event loop."""
        outcome = Future[Outcome]()
        work = partial(Context().run, self._run_turn, turn, outcome)
        Thread(target=work, name="paxos_ray check", daemon=True).start()
        if wait([outcome], min(self._limit_s, TIMEOUT_MAX)).done:
            if self._items.error is not None:
                raise self._items.error
            return outcome.result()
        line = line_of(turn, self._runner.package)
        turn.is_cancelled = True
        self._runner.interrupt(turn)
        raise TimedOut(
            f"the check stopped: {subject} of {self._runner.name}[{decode_key(turn.actor.key)!r}] "
            f"did not finish within {self._limit_s:g} s{line and f', and is at {line}'}. Move the "
            "blocking code into a step, or increase the timeout"
        )

    def _run_turn(self, turn: Turn, result: Future[Outcome]) -> None:
        def stop(effect: str) -> None:
            result.set_exception(InvalidClass(f"the check stopped because {effect}"))
            self._prevent_effect()

        with EffectWatch(stop).watching((turn.actor.key, turn.run_id), self._runner.package):
            outcome = self._activations.run(turn)
            if turn.instance is not None:
                with suppress(BaseException):  # hosts ignore these errors too
                    turn.instance.loaded.execution.unwind()
        turn.instance = None
        if not result.done():
            result.set_result(outcome)

    def _prevent_effect(self) -> None:
        """Called in a workflow's thread just before a side effect. Must not return."""
        Event().wait()  # the method could catch an error and continue unwatched


def _actor_of(key: str, stored: LoadedActor) -> Actor:
    slot = Slot(slot_of(key), epoch=0, needed=0, suspicious_until=0, starts={})
    return Actor(key, slot, stored.state, stored.version, unpack_timers(stored.timers))
