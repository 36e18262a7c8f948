"""The state of an object of a user's class: its last checkpoint, the calls since, and its digest.

A call is undone with a *checkpoint*, the pickled state, and the *journal*, all calls since.
Repeating them leads to the same state, as it does on the other citizens. Both together are also the
object's snapshot. An object whose state cannot be restored is *broken*, and does nothing any more.

If the pickled state has at most `SMALL` bytes, each call makes a new checkpoint. A larger object
has a journal, and gets a new checkpoint when the journal's cost reaches that of the last one, so
the time per call stays constant. The checkpoint can be made in a forked copy of the process, see
`on_stale`.

A still larger object can be served by a process of its own, which runs the same code. Its
checkpoint and its journal then remain here, and calls wait for the answer of that process.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, ClassVar, Self

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import (
    CallRecord,
    ObjectProcess,
    context_of,
    method_of,
    weight_of,
)
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.object_state import Stateful
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.running_method import RunningMethod
from paxos_ray.machines.classes.timers import Orders, Timers
from paxos_ray.machines.context import within
from paxos_ray.machines.errors import CannotSnapshot, InvalidSnapshot, format_error
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.pickling.structural_digest import structural_digest

log = logging.getLogger("paxos_ray")

SMALL = 1 << 16
"""An object whose pickled state has at most this many bytes is pickled after each call."""

APART = 1 << 20
"""An object whose checkpoint has more bytes than this is better served by a process of its own: see
`Checkpointed.outgrown`."""

A_SECOND = 1 << 26
"""The cost of repeating a call, in bytes for each second that it took: about as much is unpickled
in that time."""


class Checkpointed(Stateful):
    """The state of one object. `Hosted` calls its methods."""

    load_apart: ClassVar[Callable[[str, dict[str, Any]], ObjectProcess | None] | None] = None
    """Loads an object that another process is to serve, given its name and snapshot. If this is
    None, or returns None, the object is loaded here."""

    def __init__(self, name: str, blueprint: DeployedClass) -> None:
        super().__init__(name, blueprint)
        self._checkpoint = b""
        self.journal: list[CallRecord] = []
        """The calls since the checkpoint. Each new checkpoint begins a new list."""
        self._weight = 0
        self._large = blueprint.terms.checks_first
        self.known_likeness: bytes | None = None
        """The digest, if nothing has changed since it was last made."""
        self._muted = False  # whether the object's timer is off, see `Hosted.tick`
        self._broken = False
        self._stays = False
        self.elsewhere: ObjectProcess | None = None
        """The process that serves the object; None if this one does."""
        self._due: int | None = None  # when another process serves the object
        self.timers = Timers()
        """The calls that the object has ordered for later."""
        self.on_stale: Callable[[Any], None] | None = None
        """Called when the object should get a new checkpoint, or a process of its own. If None, a
        call makes the checkpoint itself."""

    @property
    def apart(self) -> bool:
        """Whether the digest of its state is made separately: because another process serves it, or
        because it is large and has changed."""
        return self.elsewhere is not None or (self._large and self.known_likeness is None)

    @property
    def deeds(self) -> int:
        """The length of the journal."""
        return len(self.journal)

    def _note(self, deed: CallRecord, took_s: float) -> None:
        """Add the call to the journal."""
        self.journal.append(deed)
        self._weight += weight_of(deed) + int(took_s * A_SECOND)
        if self.stale or (self.outgrown and self.on_stale is not None):
            renew = self.on_stale or type(self).renew
            renew(self)

    @property
    def stale(self) -> bool:
        """Whether the object should get a new checkpoint."""
        return self._weight > max(SMALL, len(self._checkpoint))

    def renew(self) -> None:
        """Make a new checkpoint now."""
        try:
            self._set_checkpoint(self.pack_state())
        except CannotSnapshot as error:
            log.error("no new checkpoint of %r can be made: %s", self.name, error)
            self.postpone()

    def postpone(self) -> None:
        """Ask for a new checkpoint only after as many calls again."""
        self._weight = 0

    def pack_state(self) -> bytes:
        """A new checkpoint, for `renewed`. It can be made in a forked copy of this process. Raises
        `CannotSnapshot`."""
        try:
            if self.elsewhere is not None:
                return self.elsewhere.aside("checkpoint")()
            return retry_on_recursion_error(self._new_checkpoint)
        except Refused as refused:
            raise refused.why from None

    def renewed(self, checkpoint: bytes, deeds: int) -> None:
        """Use a checkpoint that was made when the journal had `deeds` calls."""
        self.journal = self.journal[deeds:]
        self._checkpoint = checkpoint
        self._weigh()

    def _weigh(self) -> None:
        self._weight = sum(map(weight_of, self.journal))

    def _set_checkpoint(self, packed: bytes) -> None:
        self._checkpoint = packed
        self.journal = []
        self._weight = 0
        # Once large, an object stays so. Otherwise it would depend on the time of each citizen's
        # last checkpoint whether a state that cannot be pickled is noticed at once.
        self._large = self._large or len(packed) > SMALL

    def state(self) -> Any:
        """What the checkpoint is a pickle of: the object, or what its `snapshot` returns."""
        made = self._object if self.elsewhere is None else self._loaded(self.pack_state())
        return self._state_of(made)

    def _go_back(self) -> None:
        """Restore the state from the checkpoint and the journal. If that fails, the object is
        broken."""
        try:
            retry_on_recursion_error(self._do_again)
        except BaseException:
            log.exception("%r is broken: its state could not be restored", self.name)
            self._broken, self._object, self.known_likeness = True, None, None

    def _do_again(self) -> None:
        """Load the checkpoint, and repeat the calls of the journal."""
        self._object = self._loaded(self._checkpoint)
        for deed in self.journal:
            self._repeat(deed)

    def _repeat(self, deed: CallRecord) -> None:
        """Repeat a call that succeeded before."""
        verb, data = deed[:2]
        context = context_of(deed, self.name)
        context.orders = Orders(self.blueprint)  # which took effect when the call was made
        with within(context), self._running(method_of(deed), context.level):
            if verb == "call":
                method, payload = data
                positional, named = self.blueprint.arguments(payload, context.level)
                self.blueprint.functions[method](self._object, *positional, **named)
            else:
                self._tell(verb, data)
        self._mend()

    def _running(self, method: str, level: int = LEVEL) -> RunningMethod:
        return RunningMethod(self.name, f"{self.blueprint.name}.{method}", level)

    def _tell(self, hook: str, told: tuple[Any, ...]) -> None:
        if hook == "session_ended":
            self._object.session_ended(Position(*told))
        else:
            getattr(self._object, hook)(*told)

    @property
    def outgrown(self) -> bool:
        """Whether another process should serve the object, and does not yet.

        Not if its methods can change constants, which they can below feature level 2: only this
        process would have those changes.
        """
        constants = self.blueprint.constants
        return (
            type(self).load_apart is not None
            and len(self._checkpoint) > APART
            and self.elsewhere is None
            and not self._stays
            and not self._broken
            and (constants is None or constants.guarded)
        )

    def stay(self) -> None:
        """Serve the object here, however large it is, as no other process can."""
        self._stays = True

    def settle(self, elsewhere: ObjectProcess) -> Any:
        """Let `elsewhere` serve the object from now on, after it has loaded the same state. Returns
        the old object; freeing that at once could take long."""
        useless, self._object = self._object, None
        self.elsewhere, self._due = elsewhere, elsewhere.due
        return useless

    def likeness(self) -> bytes:
        """The digest of the state and the class: the same on every citizen, whatever the object's
        history."""
        if self.known_likeness is None:
            state = b"broken" if self._broken else self.state_likeness()
            self.known_likeness = self.likeness_of()(state)
        return self.known_likeness

    def state_likeness(self) -> bytes:
        """The digest of `state`; empty if it cannot be made."""
        if self.elsewhere is not None:
            return self.elsewhere.aside("likeness")()
        try:
            return retry_on_recursion_error(lambda: structural_digest(self.state()))
        except Exception:  # noqa: BLE001 - it cannot be pickled either, which was logged before
            return b""

    def likeness_of(self) -> Callable[[bytes], bytes]:
        """A function that returns the present `structural_digest` for the digest of the state."""
        fingerprint, muted = self.blueprint.fingerprint, self._muted
        return lambda state: structural_digest((fingerprint, muted, state))

    def assume(self, state: bytes) -> None:
        """Use `state` as the digest of the state until it changes."""
        self.known_likeness = self.likeness_of()(state)

    def snapshot(self) -> dict[str, Any]:
        """See `Machine.snapshot`. Nothing is pickled for it, so it is quick for any size.

        Another Python can only read a snapshot without a journal: call `renew` before."""
        constants = self.blueprint.constants
        timers = {"timers": self.timers.snapshot()} if self.timers else {}
        return {
            **timers,
            **self.blueprint.snapshot(),
            "checkpoint": self._checkpoint,
            "journal": self.journal.copy(),
            "large": self._large,
            "muted": self._muted,
            "broken": self._broken,
            "guarded": constants is not None and constants.guarded,
        }

    @classmethod
    def restored(cls, name: str, snapshot: Any) -> Self:
        """The object of a snapshot. Raises `InvalidSnapshot`."""
        try:
            blueprint = DeployedClass(snapshot["fingerprint"], snapshot["class"])
            hosted = cls(name, blueprint)
            hosted._checkpoint = bytes(snapshot["checkpoint"])
            hosted.journal = list(snapshot["journal"])
            hosted._large, hosted._muted = bool(snapshot["large"]), bool(snapshot["muted"])
            hosted._broken = bool(snapshot.get("broken", False))
            hosted.timers = Timers(snapshot.get("timers", ()))
            if blueprint.constants is not None:
                blueprint.constants.guarded = bool(snapshot.get("guarded", False))
            load = cls.load_apart
            apart = load(name, snapshot) if load is not None and hosted.outgrown else None
            if apart is not None:
                hosted.settle(apart)
            elif not hosted._broken:
                retry_on_recursion_error(hosted._do_again)
        except (MemoryError, KeyboardInterrupt):
            raise
        except BaseException as error:
            why = f"the object {name!r} cannot be restored: {format_error(error)}"
            raise InvalidSnapshot(why) from error
        hosted._weigh()
        return hosted
