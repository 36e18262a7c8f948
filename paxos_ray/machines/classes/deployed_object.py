"""An object of a user's class: calls its methods and hooks, and undoes the calls that fail.

A method that raises must leave the object unchanged, and so must one after which the object cannot
be pickled, or not be unpickled. Nothing that a user's code raises leaves this module, `MemoryError`
and `KeyboardInterrupt` included: it is the reply on all citizens alike. A call that runs out of
stack is repeated with a larger one (`stack_room.py`), as citizens differ in how much is left.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial
from hashlib import blake2b
from typing import Any, ClassVar, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import (
    CallRecord,
    ObjectProcess,
    call_record,
    method_of,
)
from paxos_ray.machines.classes.checkpoints import Checkpointed
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.recorded_failures import Failures, R
from paxos_ray.machines.classes.recursion import on_larger_stack, ran_out, retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused, failure_of, raised, returned
from paxos_ray.machines.classes.running_method import RunningMethod
from paxos_ray.machines.classes.state_migration import Transfer, transfer_timers
from paxos_ray.machines.classes.timers import Order, Orders
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.context import Context, Reading, within
from paxos_ray.machines.errors import (
    CannotSnapshot,
    ConstantChanged,
    InvalidClass,
    MachineError,
    describe,
    format_error,
)
from paxos_ray.machines.pickling.by_value import SHARED_CLASSES, unpack
from paxos_ray.machines.replies import ERROR, OK, RESULT, Reply

log = logging.getLogger("paxos_ray")

A_WHILE_S = 0.2
"""After a call that took longer than this, an object may have become large, so it is better pickled
in a copy of the process."""


unreported_errors: ContextVar[list[str] | None] = ContextVar("unreported_errors", default=None)
"""A list for the errors of timers and hooks, which no caller gets. By default they are logged."""


def _note(what: str) -> None:
    errors = unreported_errors.get()
    if errors is None:
        log.warning(what)
    else:
        errors.append(what)


class Failure(NamedTuple):
    """A call that failed: its reply, whether it ran out of stack, and whether it changed a
    constant. All values are plain, so that another process can be told."""

    reply: Reply
    ran_out: bool
    constant: bool


class DeployedObject(Checkpointed):
    """One object. `hooks` names those parts of the machine's interface that its class defines."""

    in_copy: ClassVar[Callable[[Callable[[], bytes]], bytes] | None] = None
    """Runs a function in a forked copy of this process, and returns or raises its result. Other
    threads continue meanwhile."""

    clock: ClassVar[Callable[[], float]] = lambda: 0.0
    """Seconds of work. The time of a call only decides when and where a checkpoint is made."""

    def __init__(self, name: str, blueprint: DeployedClass) -> None:
        super().__init__(name, blueprint)
        self._refused_at: Position | None = None  # the entry of the last call that was undone
        self._clean: bytes | None = None  # a hash of the pickled state before the present call
        self._past: list[Failure] = []  # how the present call failed before, in other processes
        self.hooks = blueprint.listens
        self.failures: Failures | None = None
        """Gets the calls that fail; None if the object is not part of a replica."""

    @classmethod
    def deploy(
        cls, name: str, blueprint: DeployedClass, arguments: bytes, context: Context
    ) -> tuple[DeployedObject | None, Reply]:
        """Create the object called `name`. Returns None instead of the object if that fails, and
        the reply."""
        hosted = cls(name, blueprint)

        def found() -> Any:
            positional, named = blueprint.arguments(arguments, context.level)
            hosted._object = blueprint.cls(*positional, **named)
            if "bootstrap" in blueprint.hooks:
                hosted._object.bootstrap()
            hosted._set_checkpoint(hosted._new_checkpoint())

        with context.about(name):
            refused = hosted._attempt(found, context, None, undo=False, method="__init__")
        return (hosted, Reply(OK, True)) if refused is None else (None, refused)

    def upgraded(
        self, successor: Successor, context: Context
    ) -> tuple[DeployedObject | None, Reply]:
        """Create an object of another class with the state of this one, which remains as it is.
        Returns None instead of the object if that fails, and the reply. Raises `InvalidClass`."""
        new = DeployedObject(self.name, DeployedClass(successor.fingerprint, successor.packed))
        classes = new.blueprint, self.blueprint, successor.others
        new.timers.follow(transfer_timers(self.name, self.timers, *classes, context.level))
        if self.elsewhere is None:
            reply = new.inherit(self, successor, context)
        else:
            reply = new.inherit_elsewhere(self.elsewhere, successor, context)
        if reply.status is not OK:
            return None, reply
        self.tell_missed(new, context)
        return new, reply

    def inherit(self, old: DeployedObject, successor: Successor, context: Context) -> Reply:
        """Take over the state of `old`, an object of another class in this process."""
        cls, catalogue = self.blueprint.cls, self.blueprint.catalogue

        def found() -> None:
            # Loaded first: if it refers to classes, instances in the state are of these, too.
            with catalogue.sharing(context.level >= SHARED_CLASSES):
                migrate = unpack(successor.migrate, catalogue) if successor.migrate else None
            transfer = Transfer(self.blueprint, old.blueprint, successor.others, context.level)
            state = transfer.load(old.present_state())
            made = state if type(state) is cls else self._revived(state)
            if migrate is not None:
                other = migrate(made)
                made = made if other is None else other
            if type(made) is not cls:
                raise Refused(InvalidClass(self._unfit(made, migrate is not None)))
            transfer.finish(lambda: self._state_of(made))
            self._object = made
            self._set_checkpoint(self._new_checkpoint())

        self._large = self._large or old._large
        with context.about(self.name):
            refused = self._attempt(found, context, None, undo=False, method="migrate")
        return Reply(OK, True) if refused is None else refused

    def _unfit(self, made: Any, migrated: bool) -> str:
        name, kind = self.blueprint.name, type(made).__qualname__
        if migrated:
            return f"migrate must change the {name} or return another one, not return {kind}"
        return (
            f"{name} cannot take over the state of {self.name!r}: it is what `snapshot` of the old "
            f"class returned ({kind}). Define `snapshot` and `join`, or pass `migrate`"
        )

    def inherit_elsewhere(
        self, elsewhere: ObjectProcess, successor: Successor, context: Context
    ) -> Reply:
        """Take over the state of an object that another process serves, which then serves this
        one."""
        with context.about(self.name), self._running("migrate"):
            outcome, checkpoint = elsewhere.upgrade(successor, call_record("upgrade", (), context))
            assert outcome.reply is not None
            if outcome.reply.status is OK:
                outcome.publish(context)
                self.order(outcome.orders)
                if self.blueprint.constants is not None:
                    self.blueprint.constants.guarded = True
                self._large = True
                self._set_checkpoint(checkpoint)
                self.settle(elsewhere)
        return outcome.reply

    def present_state(self) -> bytes:
        """The pickled state, which `inherit` takes over. Raises `Refused`."""
        if not self.journal:
            return self._checkpoint
        if self._broken:
            raise Refused(self._is_broken())
        return retry_on_recursion_error(self._packed)

    def tell_missed(self, successor: DeployedObject, context: Context) -> None:
        """Call the hooks of the successor that this object would have missed: none."""

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Reply:
        """Call a method that may change the object. An error is returned as the reply, too."""
        return self._recorded(method, context, partial(self._apply, method, arguments, context))

    def _recorded(self, method: str, context: Context, call: Callable[[], R]) -> R | Reply:
        """See `Failures.run`."""
        if self.failures is None:
            return call()
        key = context.index, self.name, method
        return self.failures.run(key, call, undone=not self.blueprint.terms.checks_first)

    def _apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Reply:
        try:
            payload = self._checked(method, arguments, query=False)
        except MachineError as error:
            return Reply(ERROR, describe(error))
        return self.call(method, payload, context)

    def call(self, method: str, payload: bytes, context: Context) -> Reply:
        """As `apply`, for a call that was checked before."""
        known = len(self.blueprint.catalogue)
        reply = self._called(method, payload, context)
        if reply.status is not RESULT:
            self.blueprint.catalogue.forget(known)
        return reply

    def _called(self, method: str, payload: bytes, context: Context) -> Reply:
        try:
            deed = call_record("call", (method, payload), context)
            if self.elsewhere is not None:
                answer = self._do_elsewhere(self.elsewhere, deed, context)
                assert answer is not None
                return answer
            positional, named = retry_on_recursion_error(
                lambda: self.blueprint.arguments(payload, context.level)
            )
        except MachineError as error:
            return Reply(ERROR, describe(error))
        function = self.blueprint.functions[method]

        def call() -> Any:
            return returned(function(self._object, *positional, **named))

        self._prepare(context)
        outcome = self._attempt(call, context, deed)
        assert isinstance(outcome, Reply)
        return outcome

    def ask(self, method: str, arguments: tuple[Any, ...], reading: Reading) -> Reply:
        """Call a query. If it changes the object, that is undone, and the reply says so; but not if
        the object is large."""
        known = len(self.blueprint.catalogue)
        try:
            with RunningMethod(self.name, f"{self.blueprint.name}.{method}", is_query=True):
                return self._asked(method, arguments, reading)
        finally:
            self.blueprint.catalogue.forget(known)

    def _asked(self, method: str, arguments: tuple[Any, ...], reading: Reading) -> Reply:
        try:
            payload = self._checked(method, arguments, query=True)
            if self.elsewhere is not None:
                return self.elsewhere.ask(method, payload, reading)
            positional, named = self.blueprint.arguments(payload)
        except MachineError as error:
            return Reply(ERROR, describe(error))
        function, constants = self.blueprint.functions[method], self.blueprint.constants
        work = partial(function, self._object, *positional, **named)
        if constants is not None:
            work = partial(constants.watch_query, work)
        try:
            with within(reading):
                reply = self._answered(work())
        except Refused as refused:
            reply = Reply(ERROR, describe(refused.why))
        except BaseException as error:  # noqa: BLE001 - the caller gets it, whatever it is
            reply = raised(error)
        wrote = None if self._large else self._written(method, self._checkpoint)
        if wrote is None:
            return reply
        self._go_back()
        return Reply(ERROR, describe(wrote))

    def _answered(self, value: Any) -> Reply:
        """The reply for the value that a query returned. Raises `Refused`."""
        return returned(value)

    def _checked(self, method: str, arguments: tuple[Any, ...], query: bool) -> bytes:
        """The packed arguments of a call. Raises the error for the caller if the call is not
        possible."""
        if self._broken:
            raise self._is_broken()
        return self.blueprint.check_call(self.name, method, arguments, query)

    def _is_broken(self) -> CannotSnapshot:
        why = "could not be restored after a failed call: retire the object, and deploy it anew"
        return CannotSnapshot(f"the state of {self.name!r} {why}")

    def session_ended(self, session: Position, context: Context) -> None:
        """See `Listener.session_ended`."""
        self._hook("session_ended", tuple(session), context)

    def governed(self, news: str, told: tuple[Any, ...], context: Context) -> None:
        """See `Listener.governed`."""
        if news in self.blueprint.hooks:
            self._hook(news, told, context)

    def tick(self, context: Context) -> None:
        """See `Alarmed.tick`. Calls the hook `tick`, or the method of a timer, whichever was due
        first. After a `tick` that raises, there is none until the next call."""
        due, timed = self._due_by_class(), self.timers.next()
        if timed is not None and (due is None or timed < due):
            name, timer = self.timers.take(context.stamp)
            call = partial(self.call, timer.method, timer.payload, context)
            reply = self._recorded(timer.method, context, call)
            if reply.status is not RESULT:
                what = f"{self.blueprint.name}.{timer.method}"
                _note(f"{what}, timer {name!r} of {self.name!r}: {failure_of(reply)}")
        elif not self._hook("tick", (), context):
            self._muted, self.known_likeness = True, None

    def due(self) -> int | None:
        """See `Alarmed.due`."""
        if self._broken:
            return None
        times = [each for each in (self._due_by_class(), self.timers.next()) if each is not None]
        return min(times, default=None)

    def order(self, orders: Sequence[Order]) -> None:
        """Carry out the orders for timers of a call that has succeeded."""
        if orders:
            self.timers.follow(orders)

    def _due_by_class(self) -> int | None:
        """What the hook `due` returns, if the class has it."""
        if self._muted or "due" not in self.blueprint.hooks:
            return None
        if self.elsewhere is not None:
            return self._due
        try:
            with self._running("due"):
                due = retry_on_recursion_error(self._object.due)
            self.blueprint.mend_constants()
            if due is None or type(due) is int:
                return due
            raise TypeError(
                f"due() must return a whole number of ms, or None, not {type(due).__name__}"
            )
        except BaseException as error:  # noqa: BLE001 - a user's class may raise anything
            _note(f"{self.blueprint.name}.due() of {self.name!r}: {format_error(error)}")
            return None

    def _hook(self, hook: str, told: tuple[Any, ...], context: Context) -> bool:
        if self._broken:
            return False
        deed = call_record(hook, told, context)
        if self.elsewhere is not None:
            call = partial(self._do_elsewhere, self.elsewhere, deed, context)
        else:
            call = partial(self._attempt, lambda: self._tell(hook, told), context, deed)
        outcome = self._recorded(hook, context, call)
        if outcome is not None:
            what = f"{self.blueprint.name}.{hook}"
            _note(f"{what} of {self.name!r}: {failure_of(outcome)}")
            return False
        return True

    def _attempt(
        self,
        work: Callable[[], Any],
        context: Context,
        deed: CallRecord | None,
        undo: bool = True,
        method: str = "",
    ) -> Any:
        """Return what `work` returns. If it fails, undo it, and return the reply that says so.
        `method` names the work if there is no `deed`."""
        running = self._running(method if deed is None else method_of(deed), context.level)
        constants = self.blueprint.constants
        if constants is not None and context.level >= 2:
            if not constants.guarded:
                constants.guarded = True
                if self._object is not None and not constants.same():
                    self.renew()  # changes made below level 2 cannot be repeated from the journal
                self._mend()
            work = partial(constants.watch, work)
        outcome, failure = self._tried(work, context, deed, undo, running)
        if failure is not None and failure.constant and undo and not self._broken:
            # If that constant is also part of the state, the call is right. A citizen that has
            # loaded the object from a snapshot has a copy in the state. Give this one a copy, too,
            # and repeat the call.
            self._part()
            outcome, failure = self._tried(work, context, deed, undo, running)
        if failure is not None and failure.ran_out and not self._broken:
            outcome, failure = on_larger_stack(
                lambda: self._tried(work, context, deed, undo, running)
            )
        return outcome if failure is None else failure.reply

    def _tried(
        self,
        work: Callable[[], Any],
        context: Context,
        deed: CallRecord | None,
        undo: bool,
        running: RunningMethod,
    ) -> tuple[Any, Failure | None]:
        """Return what `work` returns, or how it failed, after undoing it."""
        if self._past:
            return None, self._past.pop(0)
        try:
            began = DeployedObject.clock()
            orders = context.orders = Orders(self.blueprint)
            with running:
                with within(context):
                    outcome = work()
                if deed is not None:
                    self._keep(deed, DeployedObject.clock() - began)
            self.order(orders.made)
        except BaseException as error:  # noqa: BLE001 - the caller gets it, whatever it is
            context.withdraw()
            failure = _failure(error)
            careful = self.blueprint.terms.checks_first
            if isinstance(error, Refused) and context.level >= 2:
                careful = False  # the method itself has not failed, so it has changed the object
            if undo and (failure.ran_out or not careful):
                self._undo(failure, context)
            return None, failure
        return outcome, None

    def _prepare(self, context: Context) -> None:
        """Hash the state before a call that may fail as the last one in the same entry did. If the
        state is unchanged after it, it need not be loaded again, which takes twice as long as
        pickling."""
        if self._large and self._refused_at == context.position and self._clean is None:
            self._clean = self._summed()

    def _undo(self, failure: Failure, context: Context) -> None:
        """Restore the state from before the failed call."""
        self._refused_at = context.position
        if failure.constant or self._clean is None or self._clean != self._summed():
            self._clean = None
            self._go_back()

    def _summed(self) -> bytes | None:
        try:
            return blake2b(self._packed()).digest()
        except Refused:
            return None

    def _part(self) -> None:
        """Replace constants that are part of the state by copies."""
        if self.journal:
            self.renew()
            self._go_back()

    def _keep(self, deed: CallRecord, took_s: float) -> None:
        self.known_likeness = self._clean = None
        muted, self._muted = self._muted, False
        if self._large:
            self._note(deed, took_s)
            return
        try:
            # after a long call, the object may be large
            aside = DeployedObject.in_copy if took_s > A_WHILE_S else None
            make = self._new_checkpoint
            self._set_checkpoint(make() if aside is None else aside(make))
        except Refused:
            self._muted = muted
            raise
        if self.outgrown and self.on_stale is not None:
            self.on_stale(self)

    def _do_elsewhere(
        self, elsewhere: ObjectProcess, deed: CallRecord, context: Context
    ) -> Reply | None:
        with self._running(method_of(deed)):
            outcome = elsewhere.do(deed)
        if outcome.reply is not None and outcome.reply.status is not RESULT:
            return outcome.reply
        outcome.publish(context)
        self.order(outcome.orders)
        self.known_likeness, self._muted, self._due = None, False, outcome.due
        self._note(deed, outcome.took_s)
        return outcome.reply


def _failure(error: BaseException) -> Failure:
    if isinstance(error, Refused):
        constant = isinstance(error.why, ConstantChanged)
        return Failure(Reply(ERROR, describe(error.why)), ran_out(error), constant)
    return Failure(raised(error), ran_out(error), False)
