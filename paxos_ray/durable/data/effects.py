"""The timers and messages that methods produce, as shared between contexts and hosts."""

from hashlib import blake2b
from typing import NamedTuple

from paxos_ray.durable.data.cron import Cron
from paxos_ray.machines.operations import Operation


class TimerOrder(NamedTuple):
    """A method's request to set or cancel the timer `name`.

    See `actors.rows` for `action` and `time_ms`. For a schedule, `cron` is the packed expression,
    and `time_ms` is the first matching time after `reading_ms`.
    """

    name: str
    action: int
    time_ms: int = 0
    every_ms: int = 0
    method: str = ""
    payload: bytes = b""
    cron: bytes = b""
    reading_ms: int = 0

    @property
    def repeats(self) -> bool | str:
        """See `ActiveTimer`."""
        if not self.cron:
            return self.every_ms > 0
        if Cron.unpack(self.cron).catch_up is None:
            return self.digest
        return f"{self.digest} {self.cron.decode()}"

    @property
    def default_name(self) -> str:
        """The name of an unnamed schedule. Changing only its `catch_up` keeps the name."""
        return f"cron-{self.digest}"

    def changes_only_catch_up(self, active: ActiveTimer) -> bool:
        """Return whether this schedule differs from `active` only in `catch_up`."""
        return active.digest == self.digest and active.repeats != self.repeats

    @property
    def digest(self) -> str:
        """The digest of a schedule's expression, zone and pickled call."""
        times = Cron.unpack(self.cron)._replace(catch_up=None).pack()
        call = repr((times, self.method)).encode() + self.payload
        return blake2b(call, digest_size=12).hexdigest()


class ActiveTimer(NamedTuple):
    """One of an actor's timers. Setting the same name again assigns a new `id`.

    For a schedule, `repeats` holds a digest of the expression and the call, because earlier
    releases read only two fields. A schedule's `payload` is not stored with its actor, and is empty
    once the store has it.
    """

    id: int
    repeats: bool | str
    payload: bytes = b""

    @property
    def digest(self) -> str:
        """The `TimerOrder.digest` of a schedule; otherwise empty."""
        return self.repeats.partition(" ")[0] if isinstance(self.repeats, str) else ""

    @property
    def catch_up_cron(self) -> bytes:
        """The packed `Cron` that follows the digest if it has a `catch_up`; otherwise empty."""
        _, _, packed = str(self.repeats).partition(" ")
        return packed.encode()


class FiredTimer(NamedTuple):
    """The timer that produced a message."""

    id: int
    name: str


class Outgoing(NamedTuple):
    """A message that a method sends. See `IslandServices.send`."""

    operation: Operation
    delay_ms: int
    size: int
