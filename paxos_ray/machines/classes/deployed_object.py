"""The replica's view of a user object: calls, hooks, timers, upgrades and snapshots.

A runner (see `runners`) executes the user's code, either in this process or in the object's own
process. It uses the object's `checkpoints` to roll back failed calls (see `undo`). The object's
class may be shared with other objects (see `deployed_class.ClassCache`).
"""

from collections.abc import Callable, MutableSequence
from functools import partial
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord, call_record
from paxos_ray.machines.classes.checkpoints import Checkpoints, ObjectState
from paxos_ray.machines.classes.decorators import is_shrinking
from paxos_ray.machines.classes.deployed_class import ClassCache, DeployedClass
from paxos_ray.machines.classes.recorded_failures import Failures
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused, failure_of, report_error
from paxos_ray.machines.classes.runners import LocalRunner, ProcessRunner
from paxos_ray.machines.classes.services import ObjectProcess, ObjectServices
from paxos_ray.machines.classes.state_migration import migrate_timers
from paxos_ray.machines.classes.timers import MESSAGE, Timers
from paxos_ray.machines.classes.undo import ReplayUndo
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.classes.upgrade_history import UpgradeHistory
from paxos_ray.machines.context import Context, Reading
from paxos_ray.machines.errors import (
    CannotSnapshot,
    InvalidSnapshot,
    MachineError,
    describe,
    format_error,
    island_full,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.replies import ERROR, RESULT, Reply
from paxos_ray.machines.user_code.by_value import Catalogue
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode


class DeployedObject:
    """A deployed instance of a user class."""

    __slots__ = (
        *("_services", "_tick_disabled", "_pinned", "_runner", "_state"),
        *("checkpoints", "code", "failures", "name", "sent", "timers", "upgrades"),
    )

    def __init__(self, name: str, code: DeployedClass, services: ObjectServices) -> None:
        """Create an object with no state. Use `deploy`, `upgraded` or `restored` instead."""
        self.name = name
        self.code = code
        self.checkpoints = Checkpoints(large=code.options.checks_first)
        self.timers = Timers()
        self.upgrades = UpgradeHistory()
        """The object's upgrade history, maintained by the registry."""
        self.failures: Failures | None = None
        """Records failed calls. None until the object is added to a replica."""
        self.sent: MutableSequence[Any] = []
        """Collects the messages that calls send. A replica substitutes its own list."""
        self._services = services
        self._state = ObjectState(name, code)
        self._runner: LocalRunner | ProcessRunner = self._local_runner()
        self._tick_disabled = False  # see `tick`
        self._pinned = False  # whether it must stay in this process

    def _local_runner(self) -> LocalRunner:
        undo = ReplayUndo(self._state, self.checkpoints, self._services)
        return LocalRunner(self._state, undo, self._services)

    @property
    def hooks(self) -> frozenset[str]:
        """The parts of `Listener` and `Alarmed` that the object's class defines."""
        return self.code.listens

    @property
    def catalogue(self) -> Catalogue:
        """The user classes known to this object."""
        return self._state.catalogue

    @property
    def size_bytes(self) -> int:
        """See `Checkpoints.size_bytes`."""
        return self.checkpoints.size_bytes

    def describe(self) -> dict[str, Any]:
        """Return `DeployedClass.about`, plus whether the class was stored without its text."""
        return self.code.about | ({"is_bare": True} if has_bare_bytecode(self.code.packed) else {})

    # -- deployment and upgrades --------------------------------------------------------------

    @classmethod
    def deploy(
        cls, name: str, code: DeployedClass, host: ObjectServices, payload: bytes, context: Context
    ) -> tuple[DeployedObject | None, Reply]:
        """Create the named object from the packed arguments in `payload`.

        Returns the object (None on failure) and the reply.
        """
        deployed = cls(name, code, host)
        with context.about(name):
            return deployed._begin(*deployed._local_runner().create(payload, context))

    def upgraded(
        self, code: DeployedClass, successor: Successor, context: Context
    ) -> tuple[DeployedObject | None, Reply]:
        """Create an object of class `code` from this object's state, leaving this one intact.

        Returns the same pair as `deploy`. Raises `InvalidClass`.
        """
        new, process = DeployedObject(self.name, code, self._services), self.process
        states = new._state, self._state
        try:
            new.timers.follow(migrate_timers(self.timers, *states, successor.others, context.level))
        finally:
            code.restore_constants()
        new.checkpoints.large |= self.checkpoints.large or process is not None
        if context.level >= Feature.FUNCTION_TEXT and code.fingerprint == self.code.fingerprint:
            new._tick_disabled = self._tick_disabled
        with context.about(self.name):
            if process is None:
                runner = new._local_runner()
                result = runner.inherit(self._state, self.packed_for_upgrade, successor, context)
            else:
                new._runner = ProcessRunner(new._state, new.checkpoints, process)
                result = new._runner.inherit(successor, context)
        self.code.restore_constants()  # `migrate` can run old code, which other objects may share
        upgraded, reply = new._begin(*result)
        if upgraded is not None:
            self.deliver_missed_hooks(upgraded, context)
        return upgraded, reply

    def _begin(
        self, outcome: CallOutcome, checkpoint: bytes
    ) -> tuple[DeployedObject | None, Reply]:
        assert outcome.reply is not None
        if outcome.failed:
            return None, outcome.reply
        self.checkpoints.write(checkpoint)
        self._follow(outcome)
        return self, outcome.reply

    def _follow(self, outcome: CallOutcome) -> None:
        """Set the timers and send the messages of a successful call."""
        self.timers.follow(outcome.orders)
        self.sent.extend(fields for name, fields in outcome.orders if name == MESSAGE)

    def packed_for_upgrade(self) -> bytes:
        """Return the pickled state for a new class to take over, or raise `Refused`."""
        if not self.checkpoints.journal:
            return self.checkpoints.latest
        if self._state.broken:
            raise Refused(self._broken_error())
        return retry_on_recursion_error(self._state.pack)

    def deliver_missed_hooks(self, successor: DeployedObject, context: Context) -> None:
        """Deliver the hook calls that this object missed, usually none, to its successor."""

    # -- calls --------------------------------------------------------------------------------

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Reply:
        """Call a method that may modify the object. Errors are also returned as replies."""
        return self._recorded(method, context, partial(self._apply, method, arguments, context))

    def ask(self, method: str, arguments: tuple[Any, ...], reading: Reading) -> Reply:
        """Call a query. Errors are also returned as replies."""
        try:
            payload = self._check_call(method, arguments, query=True)
            self.code.check_size(method, len(payload))
        except MachineError as error:
            return Reply(ERROR, describe(error))
        return self._runner.ask(method, payload, reading)

    def _apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Reply:
        try:
            payload = self._check_call(method, arguments, query=False)
            if not context.may_grow and not is_shrinking(self.code.functions[method]):
                raise island_full("Only methods marked with @paxos_ray.shrinks run meanwhile")
            if context.index >= 0:  # a message was already checked by its sender
                self.code.check_size(method, len(payload))
        except MachineError as error:
            return Reply(ERROR, describe(error))
        reply = self._run(call_record("call", (method, payload), context), context)
        assert reply is not None
        return reply

    def _check_call(self, method: str, arguments: tuple[Any, ...], query: bool) -> bytes:
        """Return a call's packed arguments, or raise an error for the caller if it is invalid."""
        if self._state.broken:
            raise self._broken_error()
        return self.code.check_call(self.name, method, arguments, query)

    def _broken_error(self) -> CannotSnapshot:
        why = "could not be restored after a failed call: retire the object, and deploy it anew"
        return CannotSnapshot(f"the state of {self.name!r} {why}")

    def _recorded[R: Reply | None](
        self, method: str, context: Context, call: Callable[[], R]
    ) -> R | Reply:
        """See `Failures.run`."""
        if self.failures is None:
            return call()
        key = context.index, self.name, method
        return self.failures.run(key, call, undone=not self.code.options.checks_first)

    def _run(self, record: CallRecord, context: Context) -> Reply | None:
        """Call a method or a hook. Returns None for a hook that succeeded."""
        outcome = self._runner.run(record, context)
        if not outcome.failed:
            self._state.known_digest = None
            self._tick_disabled = False
            if outcome.orders:
                self._follow(outcome)
            if self.checkpoints.large:
                self._maintain()
        return outcome.reply

    # -- hooks and timers ---------------------------------------------------------------------

    def session_ended(self, session: Position, context: Context) -> None:
        """See `Listener.session_ended`."""
        self._call_hook("session_ended", tuple(session), context)

    def governed(self, hook: str, args: tuple[Any, ...], context: Context) -> None:
        """See `Listener.governed`."""
        if hook in self.code.hooks:
            self._call_hook(hook, args, context)

    def due(self) -> int | None:
        """See `Alarmed.due`."""
        if self._state.broken:
            return None
        stamps = (self._tick_due(), self.timers.next())
        return min((stamp for stamp in stamps if stamp is not None), default=None)

    def tick(self, context: Context) -> None:
        """Fire a timer or call the `tick` hook, whichever was due first.

        If `tick` raises, it is disabled until the next call.
        """
        tick_due, timer_due = self._tick_due(), self.timers.next()
        if timer_due is not None and (tick_due is None or timer_due < tick_due):
            self._fire_timer(context)
        elif not self._call_hook("tick", (), context):
            self._state.known_digest = None
            self._tick_disabled = True

    def _tick_due(self) -> int | None:
        return None if self._tick_disabled else self._runner.due()

    def _fire_timer(self, context: Context) -> None:
        name, (method, payload) = self.timers.take(context.stamp)
        record = call_record("call", (method, payload), context)
        reply = self._recorded(method, context, partial(self._run, record, context))
        if reply is not None and reply.status is not RESULT:
            method = f"{self.code.name}.{method}"
            report_error(f"{method}, timer {name!r} of {self.name!r}: {failure_of(reply)}")

    def _call_hook(self, hook: str, args: tuple[Any, ...], context: Context) -> bool:
        """Call a hook and return whether it succeeded."""
        if self._state.broken:
            return False
        record = call_record(hook, args, context)
        reply = self._recorded(hook, context, partial(self._run, record, context))
        if reply is not None:
            report_error(f"{self.code.name}.{hook} of {self.name!r}: {failure_of(reply)}")
        return reply is None

    # -- checkpoints and the object process ---------------------------------------------------

    def _maintain(self) -> None:
        on_stale = self._services.on_stale
        if on_stale is None:
            if self.checkpoints.stale:
                self.renew()
        elif self.checkpoints.stale or self.should_move:
            on_stale(self)

    def renew(self) -> None:
        """Take a new checkpoint now."""
        self.checkpoints.renew(self.name, self.pack_state)

    def pack_state(self) -> bytes:
        """Return a new checkpoint, or raise `CannotSnapshot`. Can run in a forked process."""
        return self._runner.pack_state()

    @property
    def process(self) -> ObjectProcess | None:
        """The object's own process, or None if the object runs in this process."""
        return self._runner.process if isinstance(self._runner, ProcessRunner) else None

    @property
    def should_move(self) -> bool:
        """Whether the object should move to its own process.

        An object stays here if its methods can modify constants, as they can below feature level 2,
        because only this process would have those changes.
        """
        return (
            self._services.start_process is not None
            and self.checkpoints.needs_own_process
            and self.process is None
            and not self._pinned
            and not self._state.broken
            and (self.code.constants is None or self.code.constants.guarded)
        )

    def pin(self) -> None:
        """Keep the object in this process regardless of size, because no other can run it."""
        self._pinned = True

    def move_to(self, process: ObjectProcess) -> Any:
        """Hand the object over to `process`, which has already loaded the same state.

        Returns the old instance, because freeing it immediately could be slow.
        """
        instance, self._state.instance = self._state.instance, None
        self._runner = ProcessRunner(self._state, self.checkpoints, process)
        return instance

    # -- digests ------------------------------------------------------------------------------

    def state(self) -> Any:
        """Return the value that checkpoints pickle: the instance or its `snapshot` result."""
        return self._state.value_of(self._runner.instance())

    def digest(self) -> bytes:
        """Return the digest of the state and class.

        The digest is the same on every citizen, regardless of the object's history.
        """
        state = self._state
        if state.known_digest is None:
            of_state = b"broken" if state.broken else self.digest_state()
            state.known_digest = self.digest_function()(of_state)
        return state.known_digest

    def digest_state(self) -> bytes:
        """Return the digest of `state`, or empty bytes if it cannot be computed."""
        return self._runner.digest_state()

    def digest_function(self) -> Callable[[bytes], bytes]:
        """Return a function that maps the current `digest_state` to the current `digest`."""
        fingerprint, muted = self.code.fingerprint, self._tick_disabled
        return lambda of_state: structural_digest((fingerprint, muted, of_state))

    @property
    def known_digest(self) -> bytes | None:
        """The last `digest`, if nothing has changed since."""
        return self._state.known_digest

    def remember_digest(self, of_state: bytes) -> None:
        """Use `of_state` as the result of `digest_state` until the state changes."""
        self._state.known_digest = self.digest_function()(of_state)

    @property
    def has_slow_digest(self) -> bool:
        """Whether the object's digest is computed separately from the replica's.

        This applies if the object runs in another process, or if it is large and has changed.
        """
        return self.process is not None or (self.checkpoints.large and self.known_digest is None)

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """See `Machine.snapshot`. This pickles nothing, so it is fast at any size.

        A different Python version can read the snapshot only if it has no journal, so call `renew`
        first in that case.
        """
        constants = self.code.constants
        timers = {"timers": self.timers.snapshot()} if self.timers else {}
        return {
            **timers,
            **self.code.snapshot(),
            "checkpoint": self.checkpoints.latest,
            "journal": self.checkpoints.journal.copy(),
            "large": self.checkpoints.large,
            "muted": self._tick_disabled,
            "broken": self._state.broken,
            "guarded": constants is not None and constants.guarded,
        }

    @classmethod
    def restored(
        cls, name: str, snapshot: Any, classes: ClassCache, host: ObjectServices
    ) -> DeployedObject:
        """Restore an object from a snapshot, or raise `InvalidSnapshot`."""
        try:
            fingerprint, packed = snapshot["fingerprint"], snapshot["class"]
            code = classes.load(fingerprint, packed, guarded=bool(snapshot.get("guarded", False)))
            deployed = cls(name, code, host)
            deployed._restore(snapshot)
        except MemoryError, KeyboardInterrupt:
            raise
        except BaseException as error:
            why = f"the object {name!r} cannot be restored: {format_error(error)}"
            raise InvalidSnapshot(why) from error
        return deployed

    def _restore(self, snapshot: Any) -> None:
        state, checkpoints = self._state, self.checkpoints
        checkpoints.write_earlier(bytes(snapshot["checkpoint"]), snapshot["journal"])
        checkpoints.large, self._tick_disabled = bool(snapshot["large"]), bool(snapshot["muted"])
        state.broken = bool(snapshot.get("broken", False))
        self.timers = Timers(snapshot.get("timers", ()))
        start = self._services.start_process
        process = start(self.name, snapshot) if start is not None and self.should_move else None
        if process is not None:
            self.move_to(process)
        elif not state.broken:
            retry_on_recursion_error(
                partial(state.restore, checkpoints.latest, checkpoints.journal)
            )
