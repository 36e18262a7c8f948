"""Finds the existing schedules that have the same arguments as a new one.

A schedule's digest and default name depend on its pickled arguments, and equal arguments can pickle
differently: the order of a set, for example, depends on the hash seed. Those digests are stored and
cannot change. Instead, a new schedule takes over the pickle of an existing one with equal
arguments, after which their digests match.
"""

from collections.abc import Mapping
from functools import cache, cached_property
from typing import Any, Protocol

from paxos_ray.durable.data.effects import ActiveTimer, TimerOrder
from paxos_ray.machines.actors.schema.rows import CANCEL
from paxos_ray.machines.values.scalar_types import ATOMS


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
    """Compares the schedules that one invocation sets with the `timers` of the actor `key`."""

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
