"""The state and checkpoints of a user object.

A *checkpoint* is the pickled state, and the *journal* holds every call made since. Replaying the
journal reproduces the state, just as the same calls do on the other citizens. Together, the two are
used to roll back a call (see `undo`) and form the object's snapshot. An object whose state cannot
be restored is *broken* and rejects all calls.

If the pickled state is at most `SMALL_BYTES`, every call takes a new checkpoint. A larger object
keeps a journal and takes a new checkpoint when the journal's cost reaches the last checkpoint's, so
the time per call stays constant. A citizen takes these checkpoints in the background (see
`services`).

An even larger object can run in its own process. Its checkpoint and journal stay here, and calls
wait for that process to respond.
"""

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
from paxos_ray.machines.classes.services import OWN_PROCESS_BYTES
from paxos_ray.machines.classes.timers import TimerOrders
from paxos_ray.machines.context import within
from paxos_ray.machines.errors import CannotSnapshot, InvalidArguments, QueryWrites, format_error
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.user_code.by_value import Catalogue, pack, unpack
from paxos_ray.machines.user_code.changed_classes import unpack_arguments
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.machines.values.reprs import escaped_lines

log = logging.getLogger("paxos_ray")

SMALL_BYTES = 1 << 16
"""The largest pickled state that is checkpointed after every call."""

COST_PER_SECOND = 1 << 26
"""Converts a call's duration to a replay cost: roughly the bytes unpickled per second."""


class Checkpoints:
    """An object's latest checkpoint and the calls made since."""

    __slots__ = ("_journal_cost", "journal", "large", "latest", "size_bytes")

    def __init__(self, large: bool) -> None:
        self.latest = b""
        self.journal: list[CallRecord] = []
        """The calls since the checkpoint. Each checkpoint starts a new list."""
        self.large = large
        """Whether calls are journaled instead of each taking a checkpoint."""
        self._journal_cost = 0
        self.size_bytes = 0
        """The combined size of the checkpoint and the arguments in the journal."""

    @property
    def stale(self) -> bool:
        """Whether a new checkpoint is due."""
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
        """Install a checkpoint of the current state."""
        self.latest = checkpoint
        self.journal = []
        self.size_bytes = len(checkpoint)
        self._journal_cost = 0
        # Once large, always large. Otherwise, whether unpicklable state is detected immediately
        # would depend on when each citizen took its last checkpoint.
        self.large = self.large or len(checkpoint) > SMALL_BYTES

    def write_earlier(self, checkpoint: bytes, later_calls: Iterable[CallRecord]) -> None:
        """Install a checkpoint that was taken before `later_calls`."""
        self.latest = checkpoint
        self.journal = list(later_calls)
        self.size_bytes = len(checkpoint) + sum(map(argument_bytes, self.journal))
        self._journal_cost = sum(map(replay_cost, self.journal))

    def renew(self, name: str, pack_state: Callable[[], bytes]) -> None:
        """Checkpoint the named object now, and log any failure."""
        try:
            self.write(pack_state())
        except CannotSnapshot as error:
            log.error("no new checkpoint of %r can be made: %s", name, escaped_lines(str(error)))
            self.postpone()

    def postpone(self) -> None:
        """Defer the next checkpoint until the same volume of calls accumulates again."""
        self._journal_cost = 0


class ObjectState:
    """Pickles, restores and compares this process's instance of a user class."""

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
        """Return the value to pickle: `instance` or the result of its `snapshot` hook."""
        if "snapshot" not in self.code.hooks:
            return instance
        value = instance.snapshot()
        self.code.restore_constants()
        return value

    def pack(self) -> bytes:
        """Pickle the state, or raise `Refused` naming the unpicklable attribute."""
        value = self.instance
        try:
            value = self.value_of(value)
            return pack(self.catalogue.with_arrived(value), self.catalogue)
        except BaseException as error:  # noqa: BLE001 - pickling can raise nearly anything
            why = f"the state of {self.name!r} could not be pickled: {format_error(error)}"
            raise Refused(CannotSnapshot(why + self._advice(value))) from None

    def new_checkpoint(self) -> bytes:
        """Pickle the state and verify that it loads, since not every pickle does."""
        packed = self.pack()
        self.check_loadable(packed)
        return packed

    def checkpoint_or_raise(self) -> bytes:
        """Call `new_checkpoint` outside a call. Raises `CannotSnapshot` on failure."""
        try:
            return retry_on_recursion_error(self.new_checkpoint)
        except Refused as refused:
            raise refused.why from None

    def check_loadable(self, packed: bytes) -> None:
        """Raise `Refused` if the object cannot be restored from the pickle."""
        try:
            self.load(packed)
        except BaseException as error:  # noqa: BLE001 - unpickling can raise nearly anything
            why = f"the state of {self.name!r} could be pickled, but not unpickled"
            raise Refused(CannotSnapshot(f"{why}: {format_error(error)}")) from None

    def load(self, packed: bytes) -> Any:
        """Create an instance from the result of `pack`. Unpickling errors propagate."""
        catalogue = self.catalogue
        before, catalogue.shares = catalogue.shares, False  # until the pickle switches it on
        try:
            value = unpack(packed, catalogue)
        finally:  # `Catalogue.sharing` would slow down each call
            catalogue.shares = before
        return self.instance_of(value)

    def instance_of(self, value: Any) -> Any:
        """Convert the result of `value_of` back to an instance."""
        if "join" not in self.code.hooks:
            return value
        cls: Any = self.code.cls
        instance = cls.__new__(cls)
        instance.join(value)
        self.code.restore_constants()
        return instance

    def _advice(self, value: Any) -> str:
        """Return a hint with the unpicklable attribute and the fix, or "" if none is found."""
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
        """Unpack a call's positional and keyword arguments at the given feature level.

        Raises `InvalidArguments` if they cannot be unpickled.
        """
        catalogue = self.catalogue
        # Callers refer to classes of installed packages by name. If the class was deployed with its
        # package's code, resolve those names to the deployed classes.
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
        """Return a context manager that marks this thread as running `method`."""
        return RunningMethod(self.name, f"{self.code.name}.{method}", level, is_query)

    # -- restoring ----------------------------------------------------------------------------

    def restore(self, checkpoint: bytes, journal: Iterable[CallRecord]) -> None:
        """Load a checkpoint and replay the journal. Exceptions from user code propagate."""
        self.instance = self.load(checkpoint)
        for record in journal:
            self.repeat(record)

    def repeat(self, record: CallRecord) -> None:
        """Replay a call that previously succeeded."""
        kind, data = record[:2]
        context = context_of(record, self.name)
        # These orders are discarded because they took effect during the original call.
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
        """Roll back changes to constants (feature level 2 and later).

        If a constant is part of the state, the instance is replaced with one that holds a copy,
        just as on a citizen that loads a snapshot.
        """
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
        """Discard the state because it could not be restored."""
        self.broken, self.instance, self.known_digest = True, None, None
        self.code.restore_constants()  # other objects may share them

    # -- comparing ----------------------------------------------------------------------------

    def digest(self) -> bytes:
        """Return the state's digest, or empty bytes if it cannot be computed."""
        try:
            return retry_on_recursion_error(lambda: structural_digest(self._value()))
        except Exception:  # noqa: BLE001 - it cannot be pickled either, which is already logged
            return b""

    def _value(self) -> Any:
        return self.value_of(self.instance)

    def query_error(self, method: str, before: bytes) -> QueryWrites | None:
        """Return an error if a query modified the object, or None if it matches `before`."""
        if not self._differs_from(before):
            return None
        why = f"{self.code.name}.{method} is marked as a query and changes the object"
        with suppress(Exception):  # this compares instances of user classes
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
