"""The state of an object of a user's class, and its checkpoints.

A *checkpoint* is the pickled state, and the *journal* has all calls since. Repeating them leads to
the same state, as it does on the other citizens. Both together undo a call (see `undo`), and are
the object's snapshot. An object whose state cannot be restored is *broken*, and refuses all calls.

If the pickled state has at most `SMALL_BYTES`, each call makes a new checkpoint. A larger object
has a journal, and gets a new checkpoint when the journal's cost reaches that of the last one, so
the time per call stays constant. A citizen makes that one in the background, see `services`.

A still larger object can run in a process of its own. Its checkpoint and its journal then remain
here, and calls wait for the answer of that process.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import (
    CallRecord,
    argument_bytes,
    context_of,
    method_of,
    replay_cost,
)
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.running_method import RunningMethod
from paxos_ray.machines.classes.timers import TimerOrders
from paxos_ray.machines.context import within
from paxos_ray.machines.errors import CannotSnapshot, InvalidArguments, QueryWrites, format_error
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.pickling.by_value import Catalogue, pack, unpack
from paxos_ray.machines.pickling.changed_classes import unpack_arguments
from paxos_ray.machines.pickling.structural_digest import structural_digest
from paxos_ray.machines.values.reprs import escaped_lines

log = logging.getLogger("paxos_ray")

SMALL_BYTES = 1 << 16
"""An object whose pickled state has at most this size is pickled after each call."""

OWN_PROCESS_BYTES = 1 << 20
"""An object with a larger checkpoint should run in a process of its own."""

COST_PER_SECOND = 1 << 26
"""The cost of repeating a call, in bytes for each second that it took: about as much is unpickled
in that time."""


class Checkpoints:
    """The latest checkpoint of one object, and the calls since."""

    __slots__ = ("_journal_cost", "journal", "large", "latest", "size_bytes")

    def __init__(self, large: bool) -> None:
        self.latest = b""
        self.journal: list[CallRecord] = []
        """Each new checkpoint begins a new list."""
        self.large = large
        """Whether calls are added to the journal, instead of making a checkpoint each."""
        self._journal_cost = 0
        self.size_bytes = 0
        """The bytes of the checkpoint, and of the arguments in the journal."""

    @property
    def stale(self) -> bool:
        """Whether a new checkpoint should be made."""
        return self._journal_cost > SMALL_BYTES and self._journal_cost > len(self.latest)

    @property
    def needs_own_process(self) -> bool:
        """Whether the object is too large for the citizen's process."""
        return len(self.latest) > OWN_PROCESS_BYTES

    def append(self, record: CallRecord, took_s: float) -> None:
        """Add a successful call to the journal."""
        self.journal.append(record)
        self.size_bytes += argument_bytes(record)
        self._journal_cost += replay_cost(record) + int(took_s * COST_PER_SECOND)

    def write(self, checkpoint: bytes) -> None:
        """Use a checkpoint of the present state."""
        self.latest = checkpoint
        self.journal = []
        self.size_bytes = len(checkpoint)
        self._journal_cost = 0
        # Once large, an object stays so. Otherwise it would depend on the time of each citizen's
        # last checkpoint whether a state that cannot be pickled is noticed at once.
        self.large = self.large or len(checkpoint) > SMALL_BYTES

    def write_earlier(self, checkpoint: bytes, later_calls: Iterable[CallRecord]) -> None:
        """Use a checkpoint of the state before `later_calls`."""
        self.latest = checkpoint
        self.journal = list(later_calls)
        self.size_bytes = len(checkpoint) + sum(map(argument_bytes, self.journal))
        self._journal_cost = sum(map(replay_cost, self.journal))

    def renew(self, name: str, pack_state: Callable[[], bytes]) -> None:
        """Make a checkpoint of the object called `name` now. A failure is logged."""
        try:
            self.write(pack_state())
        except CannotSnapshot as error:
            log.error("no new checkpoint of %r can be made: %s", name, escaped_lines(str(error)))
            self.postpone()

    def postpone(self) -> None:
        """Ask for a new checkpoint only after as many calls again."""
        self._journal_cost = 0


class ObjectState:
    """The instance of a user's class in this process: pickles, restores and compares it."""

    __slots__ = ("broken", "catalogue", "code", "instance", "known_digest", "name")

    def __init__(self, name: str, code: DeployedClass) -> None:
        self.name = name
        """The name under which the object is deployed."""
        self.code = code
        self.catalogue = Catalogue(code.own_classes)
        self.instance: Any = None
        self.broken = False
        self.known_digest: bytes | None = None
        """The last `DeployedObject.digest`, if nothing has changed since."""

    # -- pickling -----------------------------------------------------------------------------

    def value_of(self, instance: Any) -> Any:
        """The value that is pickled: `instance` itself, or the result of its hook `snapshot`."""
        if "snapshot" not in self.code.hooks:
            return instance
        value = instance.snapshot()
        self.code.restore_constants()
        return value

    def pack(self) -> bytes:
        """The pickle of the state. Raises `Refused`; the message names the attribute that cannot be
        pickled."""
        value = self.instance
        try:
            value = self.value_of(value)
            return pack(self.catalogue.with_arrived(value), self.catalogue)
        except BaseException as error:  # noqa: BLE001 - pickling can raise nearly anything
            why = f"the state of {self.name!r} could not be pickled: {format_error(error)}"
            raise Refused(CannotSnapshot(why + self._advice(value))) from None

    def new_checkpoint(self) -> bytes:
        """The pickle of the state, after a test that the pickle can be loaded: not every pickle
        can."""
        packed = self.pack()
        self.check_loadable(packed)
        return packed

    def checkpoint_or_raise(self) -> bytes:
        """Make a `new_checkpoint` outside of a call. Raises `CannotSnapshot`."""
        try:
            return retry_on_recursion_error(self.new_checkpoint)
        except Refused as refused:
            raise refused.why from None

    def check_loadable(self, packed: bytes) -> None:
        """Raises `Refused` if the object cannot be restored from the pickle."""
        try:
            self.load(packed)
        except BaseException as error:  # noqa: BLE001 - unpickling can raise nearly anything
            why = f"the state of {self.name!r} could be pickled, but not unpickled"
            raise Refused(CannotSnapshot(f"{why}: {format_error(error)}")) from None

    def load(self, packed: bytes) -> Any:
        """A new instance from the result of `pack`. Raises whatever unpickling raises."""
        catalogue = self.catalogue
        before, catalogue.shares = catalogue.shares, False  # until the pickle switches it on
        try:
            value = unpack(packed, catalogue)
        finally:  # `Catalogue.sharing` would slow down each call
            catalogue.shares = before
        return self.instance_of(value)

    def instance_of(self, value: Any) -> Any:
        """The inverse of `value_of`."""
        if "join" not in self.code.hooks:
            return value
        cls: Any = self.code.cls
        instance = cls.__new__(cls)
        instance.join(value)
        self.code.restore_constants()
        return instance

    def _advice(self, value: Any) -> str:
        """Names the attribute that cannot be pickled, and the remedy; empty if none is
        found."""
        attributes = getattr(value, "__dict__", None)
        for name, attribute in attributes.items() if type(attributes) is dict else ():
            try:
                pack(attribute, self.catalogue)
            except BaseException:  # noqa: BLE001 - pickling can raise nearly anything
                return (
                    f". The cause is `self.{name}`. Locks are not needed, as calls come one after "
                    "the other. For other objects define `snapshot` and `join`, which leave them "
                    "out"
                )
        return ""

    # -- calls --------------------------------------------------------------------------------

    def arguments(
        self, payload: bytes, level: int = LEVEL
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The positional and the named arguments of a call at this feature level. Raises
        `InvalidArguments`."""
        catalogue = self.catalogue
        # Callers name the classes of installed packages. If the class was sent with the code of its
        # package, they mean those that were sent with it.
        find = catalogue.get_by_name if self.code.includes_package else None
        before, catalogue.shares = catalogue.shares, level >= Feature.SHARED_CLASSES
        try:
            args, kwargs = unpack_arguments(payload, catalogue, find, level)
        except BaseException as error:  # noqa: BLE001 - unpickling can raise nearly anything
            raise InvalidArguments(f"the arguments cannot be read: {format_error(error)}") from None
        finally:  # `Catalogue.sharing` would slow down each call
            catalogue.shares = before
        return args, kwargs

    def call_hook(self, hook: str, args: tuple[Any, ...]) -> None:
        """Call a hook with the arguments in its record."""
        if hook == "session_ended":
            self.instance.session_ended(Position(*args))
        else:
            getattr(self.instance, hook)(*args)

    def running(self, method: str, level: int = LEVEL, is_query: bool = False) -> RunningMethod:
        """A context manager that marks this thread as running the object's `method`."""
        return RunningMethod(self.name, f"{self.code.name}.{method}", level, is_query)

    # -- restoring ----------------------------------------------------------------------------

    def restore(self, checkpoint: bytes, journal: Iterable[CallRecord]) -> None:
        """Load a checkpoint, and repeat the calls since. Raises whatever the user's code raises."""
        self.instance = self.load(checkpoint)
        for record in journal:
            self.repeat(record)

    def repeat(self, record: CallRecord) -> None:
        """Repeat a call that succeeded before."""
        kind, data = record[:2]
        context = context_of(record, self.name)
        # These orders are dropped: they took effect when the call was made.
        context.orders = TimerOrders(self.code, self.catalogue)
        with within(context), self.running(method_of(record), context.level):
            if kind == "call":
                method, payload = data
                args, kwargs = self.arguments(payload, context.level)
                self.code.functions[method](self.instance, *args, **kwargs)
            else:
                self.call_hook(kind, data)
        self.restore_constants()

    def restore_constants(self) -> None:
        """Undo changes of constants, from feature level 2 on. If a constant is part of the state,
        the instance is replaced by another with a copy of it, as on a citizen that loads a
        snapshot."""
        constants = self.code.constants
        if constants is None or not constants.guarded or constants.unchanged():
            return
        checkpoint = None
        with suppress(Refused):
            checkpoint = None if self.instance is None else self.new_checkpoint()
        constants.restore()
        if checkpoint is not None:
            self.instance = self.load(checkpoint)

    def mark_broken(self) -> None:
        """Give up the state, as it could not be restored."""
        self.broken, self.instance, self.known_digest = True, None, None
        self.code.restore_constants()  # other objects may share them

    # -- comparing ----------------------------------------------------------------------------

    def digest(self) -> bytes:
        """The digest of the state; empty if it cannot be made."""
        try:
            return retry_on_recursion_error(lambda: structural_digest(self._value()))
        except Exception:  # noqa: BLE001 - it cannot be pickled either, which was logged before
            return b""

    def _value(self) -> Any:
        return self.value_of(self.instance)

    def query_error(self, method: str, before: bytes) -> QueryWrites | None:
        """The error for a query that has changed the object; None if `before` is still its
        state."""
        if not self._differs_from(before):
            return None
        why = f"{self.code.name}.{method} is marked as a query and changes the object"
        with suppress(Exception):  # compares values of users' classes
            old, new = vars(self.load(before)), vars(self.instance)
            changed = [
                name
                for name in new
                if structural_digest(new[name]) != structural_digest(old.get(name))
            ]
            why += f", in `self.{changed[0]}`"
            if isinstance(new[changed[0]], defaultdict):
                why += ": reading a missing key of a defaultdict adds it"
        return QueryWrites(why)

    def _differs_from(self, checkpoint: bytes) -> bool:
        try:
            if self.pack() == checkpoint:
                return False
            digest = structural_digest(self._value())
        except Exception:  # noqa: BLE001 - it could be pickled before the query
            return True
        return structural_digest(self.value_of(self.load(checkpoint))) != digest
