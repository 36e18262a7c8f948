"""Runs a user object's methods and hooks, in this process or in the object's own.

A call must leave the object unchanged if it raises, or if the resulting state cannot be pickled and
unpickled (see `undo`). No exception from user code escapes this module, not even `MemoryError` or
`KeyboardInterrupt`. Instead, it becomes the reply on every citizen. A call that overflows the stack
is retried on a larger one (see `recursion`), because the remaining stack depth varies between
citizens.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord, call_record, method_of
from paxos_ray.machines.classes.checkpoints import Checkpoints, ObjectState
from paxos_ray.machines.classes.recursion import (
    on_larger_stack,
    ran_out_of_stack,
    retry_on_recursion_error,
)
from paxos_ray.machines.classes.results import Refused, raised, report_error, returned
from paxos_ray.machines.classes.services import ObjectProcess, ObjectServices
from paxos_ray.machines.classes.state_migration import StateMigration
from paxos_ray.machines.classes.timers import TimerOrders
from paxos_ray.machines.classes.undo import FailedAttempt, Undo
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.context import MISSED, Context, Reading, within
from paxos_ray.machines.errors import (
    ConstantChanged,
    InvalidArguments,
    InvalidClass,
    describe,
    format_error,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.replies import ERROR, OK, Reply
from paxos_ray.machines.user_code.by_value import unpack


class LocalRunner:
    """Runs an object's code in this process."""

    __slots__ = ("_services", "_state", "_undo")

    def __init__(self, state: ObjectState, undo: Undo, services: ObjectServices) -> None:
        self._state = state
        self._undo = undo
        self._services = services

    # -- calls --------------------------------------------------------------------------------

    def run(self, record: CallRecord, context: Context) -> CallOutcome:
        """Call a method or a hook, rolling back on failure. Events go to `context`."""
        state, kind, data = self._state, record[0], record[1]
        if kind != "call":
            return self._attempt(lambda: state.call_hook(kind, data), kind, record, context)
        known_classes = len(state.catalogue)
        method, payload = data
        function = state.code.functions[method]

        def call() -> Reply:
            return returned(function(state.instance, *args, **kwargs))

        try:
            args, kwargs = retry_on_recursion_error(lambda: state.arguments(payload, context.level))
        except InvalidArguments as error:
            outcome = CallOutcome(Reply(ERROR, describe(error)))
        else:
            self._undo.prepare(context.position)
            outcome = self._attempt(call, method, record, context)
        if outcome.failed:
            state.catalogue.forget(known_classes)
        return outcome

    def ask(
        self,
        method: str,
        payload: bytes,
        reading: Reading,
        make_reply: Callable[[Any], Reply] = returned,
    ) -> Reply:
        """Call a query.

        If the query modifies the object, the change is rolled back and the reply reports it. Large
        objects skip this check. `make_reply` receives the query's result and may raise `Refused`.
        """
        state, code = self._state, self._state.code
        known_classes = len(state.catalogue)
        try:
            with state.running(method, is_query=True):
                args, kwargs = state.arguments(payload)
                work = partial(code.functions[method], state.instance, *args, **kwargs)
                if code.constants is not None:
                    work = partial(code.constants.watch_query, work)
                try:
                    with within(reading):
                        reply = make_reply(work())
                except BaseException as error:  # noqa: BLE001 - every error goes to the caller
                    reply = _error_reply(error)
                wrote = self._undo.roll_back_query(method)
        except InvalidArguments as error:
            return Reply(ERROR, describe(error))
        finally:
            state.catalogue.forget(known_classes)
        return reply if wrote is None else Reply(ERROR, describe(wrote))

    def due(self) -> int | None:
        """Return the result of the `due` hook, or None if it is undefined or fails."""
        state = self._state
        if "due" not in state.code.hooks:
            return None
        try:
            with state.running("due"):
                due = retry_on_recursion_error(state.instance.due)
            if due is None or type(due) is int:
                return due
            raise TypeError(
                f"due() must return a whole number of ms, or None, not {type(due).__name__}"
            )
        except BaseException as error:  # noqa: BLE001 - a user's class may raise anything
            report_error(f"{state.code.name}.due() of {state.name!r}: {format_error(error)}")
            return None
        finally:
            state.code.restore_constants()

    # -- initial state ------------------------------------------------------------------------

    def create(self, payload: bytes, context: Context) -> tuple[CallOutcome, bytes]:
        """Create the instance from packed arguments. Returns the outcome and first checkpoint."""
        state, checkpoint = self._state, b""

        def create() -> Reply:
            nonlocal checkpoint
            args, kwargs = state.arguments(payload, context.level)
            state.instance = state.code.cls(*args, **kwargs)
            if "bootstrap" in state.code.hooks:
                state.instance.bootstrap()
            checkpoint = state.new_checkpoint()
            return Reply(OK, True)

        return self._attempt(create, "__init__", None, context), checkpoint

    def inherit(
        self,
        old: ObjectState,
        pack_old: Callable[[], bytes],
        successor: Successor,
        context: Context,
    ) -> tuple[CallOutcome, bytes]:
        """Create the instance from the state of an object of another class.

        `pack_old` pickles that state. Returns the same pair as `create`.
        """
        state, cls, checkpoint = self._state, self._state.code.cls, b""

        def inherit() -> Reply:
            nonlocal checkpoint
            # Load `migrate` first, so that instances in the state use the same classes that it
            # refers to.
            with state.catalogue.sharing(context.level >= Feature.SHARED_CLASSES):
                migrate = unpack(successor.migrate, state.catalogue) if successor.migrate else None
            migration = StateMigration(state, old, successor.others, context.level)
            value = migration.load(pack_old())
            instance = value if type(value) is cls else state.instance_of(value)
            if migrate is not None:
                replacement = migrate(instance)
                instance = instance if replacement is None else replacement
            if type(instance) is not cls:
                raise Refused(self._wrong_type(instance, migrate is not None))
            migration.finish(lambda: state.value_of(instance))
            state.instance = instance
            checkpoint = state.new_checkpoint()
            return Reply(OK, True)

        return self._attempt(inherit, "migrate", None, context), checkpoint

    def _wrong_type(self, instance: Any, migrated: bool) -> InvalidClass:
        name, actual = self._state.code.name, type(instance).__qualname__
        if migrated:
            why = f"migrate must change the {name} or return another one, not return {actual}"
            return InvalidClass(why)
        return InvalidClass(
            f"{name} cannot take over the state of {self._state.name!r}: it is what `snapshot` of "
            f"the old class returned ({actual}). Define `snapshot` and `join`, or pass `migrate`"
        )

    # -- attempts -----------------------------------------------------------------------------

    def _attempt(
        self,
        work: Callable[[], Reply | None],
        method: str,
        record: CallRecord | None,
        context: Context,
    ) -> CallOutcome:
        """Run `work`, retrying if the failure could be specific to this citizen.

        If `record` is None, `work` creates the object, so there is nothing to commit or roll back.
        """
        state, constants = self._state, self._state.code.constants
        if constants is not None and context.level >= Feature.CONSTANT_GUARD:
            if not constants.guarded:
                constants.guarded = True
                if state.instance is not None and not constants.unchanged():
                    self._undo.forget_calls()  # they modified constants at a lower level
                state.restore_constants()
            work = partial(constants.watch, work)
        earlier = iter(self._undo.earlier_attempts)
        result = next(earlier, None) or self._try(work, method, record, context)
        if isinstance(result, CallOutcome):
            return result
        if result.changed_constant and record is not None and not state.broken:
            # If the constant is also part of the state, the call is valid. A citizen that loaded
            # the object from a snapshot has a copy of the constant in its state. Give this citizen
            # a copy too, and retry the call.
            self._undo.copy_constants()
            result = next(earlier, None) or self._try(work, method, record, context)
        if isinstance(result, FailedAttempt) and result.ran_out_of_stack and not state.broken:
            result = next(earlier, None) or on_larger_stack(
                lambda: self._try(work, method, record, context)
            )
        return result if isinstance(result, CallOutcome) else CallOutcome(result.reply)

    def _try(
        self,
        work: Callable[[], Reply | None],
        method: str,
        record: CallRecord | None,
        context: Context,
    ) -> CallOutcome | FailedAttempt:
        """Run `work` once. Commit on success and roll back on failure."""
        state, clock = self._state, self._services.clock
        try:
            began = clock()
            orders = context.orders = TimerOrders(state.code, state.catalogue)
            with state.running(method, context.level):
                with within(context):
                    reply = work()
                if record is not None:
                    self._undo.commit(record, clock() - began)
        except BaseException as error:  # noqa: BLE001 - every error goes to the caller
            context.withdraw()
            refused = isinstance(error, Refused)
            changed_constant = isinstance(error, Refused) and isinstance(error.why, ConstantChanged)
            failure = FailedAttempt(_error_reply(error), ran_out_of_stack(error), changed_constant)
            unchanged = state.code.options.checks_first and not failure.ran_out_of_stack
            if refused and context.level >= Feature.UNDO_REFUSED_CALLS:
                unchanged = False  # the method itself succeeded, so it modified the object
            if record is not None and not unchanged:
                self._undo.roll_back(record, failure, context.position)
            return failure
        return CallOutcome(reply, orders.orders)

    # -- the whole state ----------------------------------------------------------------------

    def instance(self) -> Any:
        """Return the instance of the user class."""
        return self._state.instance

    def pack_state(self) -> bytes:
        """Return a new checkpoint, or raise `CannotSnapshot`."""
        return self._state.checkpoint_or_raise()

    def digest_state(self) -> bytes:
        """Return the state's digest, or empty bytes if it cannot be computed."""
        return self._state.digest()


class ProcessRunner:
    """Runs an object's code in the object's own process, where a `LocalRunner` does the work."""

    __slots__ = ("_checkpoints", "_state", "process")

    def __init__(
        self, state: ObjectState, checkpoints: Checkpoints, process: ObjectProcess
    ) -> None:
        self._state = state
        self._checkpoints = checkpoints
        self.process = process

    def run(self, record: CallRecord, context: Context) -> CallOutcome:
        """See `LocalRunner.run`."""
        with self._state.running(method_of(record)):
            outcome = self.process.run(record)
        if not outcome.failed:
            _publish(outcome, context)
            self._checkpoints.append(record, outcome.took_s)
        return outcome

    def ask(self, method: str, payload: bytes, reading: Reading) -> Reply:
        """See `LocalRunner.ask`."""
        with self._state.running(method, is_query=True):
            return self.process.ask(method, payload, reading)

    def due(self) -> int | None:
        """See `LocalRunner.due`."""
        return self.process.due

    def inherit(self, successor: Successor, context: Context) -> tuple[CallOutcome, bytes]:
        """Take over the state of the object that the process has been running.

        Returns the outcome and the first checkpoint.
        """
        with self._state.running("migrate"):
            record = call_record("upgrade", (), context)
            outcome, checkpoint = self.process.upgrade(successor, record)
        _publish(outcome, context)
        return outcome, checkpoint

    def instance(self) -> Any:
        """Return a copy of the user's instance."""
        return self._state.load(self.pack_state())

    def pack_state(self) -> bytes:
        """See `LocalRunner.pack_state`."""
        return self.process.start_checkpoint()()

    def digest_state(self) -> bytes:
        """See `LocalRunner.digest_state`."""
        return self.process.start_digest()()


def _publish(outcome: CallOutcome, context: Context) -> None:
    for key, value in outcome.events:
        if value is MISSED:
            context.miss()
        else:
            context.publish(value, key)


def _error_reply(error: BaseException) -> Reply:
    return Reply(ERROR, describe(error.why)) if isinstance(error, Refused) else raised(error)
