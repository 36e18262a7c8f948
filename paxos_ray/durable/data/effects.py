"""The timers and messages that methods produce, as shared between contexts and hosts."""

from collections.abc import Mapping
from functools import cache, cached_property
from hashlib import blake2b
from typing import Any, NamedTuple, Protocol

from paxos_ray.durable.data.cron import Cron
from paxos_ray.machines.actors.schema.rows import CANCEL
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.scalar_types import ATOMS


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


class StoredSchedules(Protocol):
    """What `EqualSchedules` needs from its host."""

    def read_payloads(self, key: str) -> dict[int, bytes]:
        """Return the pickled arguments of an actor's committed wall-clock timers, by ID."""

    def digest_arguments(self, payload: bytes) -> bytes:
        """Return a digest that is the same for all pickles of equal arguments."""

    def report_duplicates(self, key: str, method: str, names: list[str]) -> None:
        """Warn that the schedules with these names are all the same."""


def has_one_pickle(args: tuple[Any, ...]) -> bool:
    """Return whether equal arguments always pickle alike. Two strings may be one object or two."""
    return len(args) <= 1 and ATOMS.issuperset(map(type, args))


class EqualSchedules:
    """Finds the existing schedules that have the same arguments as a new one.

    A schedule's digest and default name depend on its pickled arguments, and equal arguments can
    pickle differently: the order of a set, for example, depends on the hash seed. Those digests are
    stored and cannot change. Instead, a new schedule takes over the pickle of an existing one with
    equal arguments, after which their digests match.

    Compares the schedules that one invocation sets with the `timers` of the actor `key`.
    """

    def __init__(
        self, stored: StoredSchedules, key: str, timers: Mapping[str, ActiveTimer]
    ) -> None:
        self._stored = stored
        self._key = key
        self._digest = cache(stored.digest_arguments)
        # Copied before the store is read, because a commit removes the payloads from the timers.
        oldest_first = sorted(dict(timers).items(), key=lambda pair: pair[1].id)
        self._schedules = {name: timer for name, timer in oldest_first if timer.digest}

    def match_named(self, order: TimerOrder, name: str) -> TimerOrder:
        """Return `order`, with the pickle of the schedule `name` if their arguments are equal."""
        active = self._schedules.get(name)
        if active is None or active.digest == order.digest:
            return order
        matched = order._replace(payload=self._payload_of(active))
        is_equal = matched.digest == active.digest and self._are_equal(order, matched.payload)
        return matched if is_equal else order

    def match_unnamed(self, order: TimerOrder, pending: Mapping[str, TimerOrder]) -> TimerOrder:
        """Return `order`, with the pickle of the oldest unnamed schedule that is the same.

        Failing that, uses any pickle of equal arguments, so that the host can warn about an edited
        expression. `pending` holds the invocation's earlier orders.
        """
        payloads = {name: self._payload_of(timer) for name, timer in self._schedules.items()}
        payloads |= {name: earlier.payload for name, earlier in pending.items() if earlier.cron}
        variants = [
            order._replace(payload=payload)
            for payload in dict.fromkeys(payloads.values())
            if self._are_equal(order, payload)
        ]
        same = {variant.default_name: variant for variant in variants}
        names = [name for name in payloads if name in same]
        kept = [name for name in names if name not in pending or pending[name].action != CANCEL]
        if len(kept) > 1:
            self._stored.report_duplicates(self._key, order.method, kept)
        if names:
            return same[(kept or names)[0]]
        return variants[0] if variants else order

    @cached_property
    def _committed_payloads(self) -> dict[int, bytes]:
        return self._stored.read_payloads(self._key)

    def _payload_of(self, timer: ActiveTimer) -> bytes:
        return timer.payload or self._committed_payloads.get(timer.id, b"")

    def _are_equal(self, order: TimerOrder, payload: bytes) -> bool:
        return payload == order.payload or self._digest(payload) == self._digest(order.payload)
