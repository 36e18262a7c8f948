"""Pickles the actor of an open run, for a live query.

`ActorClass.pack` removes the transient attributes from an actor while it pickles it. That is safe
after a turn, but the steps of an open run may be using the actor in other threads. So here the
actor stays untouched, and the transient attributes are left out of its reduction instead.
"""

from collections.abc import Container
from functools import partial
from typing import Any

from paxos_ray.client.home import HomeClientScope
from paxos_ray.durable.data.values import plain_pickle
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_forms import as_state
from paxos_ray.durable.states.state_pickling import (
    attributes_of,
    without_extras,
)
from paxos_ray.machines.errors import (
    CannotSnapshot,
    TooLarge,
    format_error,
)
from paxos_ray.machines.pickling.by_value import (
    LimitedBuffer,
    Reduce,
    pack,
)


class StateCopier:
    """Pickles the state of `actor`, up to `most_bytes`. `reduce` replaces the reducer of `code`."""

    def __init__(self, code: ActorClass, actor: Any, reduce: Reduce, most_bytes: int) -> None:
        self._code = code
        self._actor = actor
        self._reduce = reduce
        self._most_bytes = most_bytes

    def pack(self) -> bytes:
        """Return the pickled state. Raises `CannotSnapshot` or `TooLarge`."""
        buffer = LimitedBuffer(self._most_bytes)
        try:
            packed = self._pickle_into(buffer, self._actor)
            # Use the same form that a turn would produce, so a query can quickly tell that it
            # changed nothing. The pickle above comes first because only it stops at the limit.
            plain = plain_pickle(self._attributes()) if self._code.has_only_attributes else None
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            why = "it is too large" if buffer.is_exceeded else format_error(error)
        else:
            return plain or packed
        if buffer.is_exceeded and self._code.reducer.can_omit_extras():
            with without_extras():
                packed = self.pack()
            self._code.reducer.warn_of_omitted_extras()
            return packed
        why += self._advice()
        raise TooLarge(why) if buffer.is_exceeded else CannotSnapshot(why)

    def _attributes(self) -> Any:
        return _without(self._code.transients, attributes_of(self._actor))

    def _pickle_into(self, buffer: LimitedBuffer, value: Any) -> bytes:
        packer = partial(pack, known=self._code.catalogue, reduce=self._reduce_part, buffer=buffer)
        with HomeClientScope(self._code.client):
            return as_state(packer, value)

    def _reduce_part(self, value: Any) -> tuple[Any, ...] | None:
        reduced = self._reduce(value)
        transients = self._code.transients
        if value is not self._actor or not transients:
            return reduced
        make, arguments, *rest = reduced or value.__reduce_ex__(5)
        if rest:  # the third item of a reduction is the object's state
            rest[0] = _without(transients, rest[0])
        return make, arguments, *rest

    def _advice(self) -> str:
        """Return a hint naming the first attribute that cannot be pickled within the limit."""
        for name, attribute in self._attributes().items():
            try:
                self._pickle_into(LimitedBuffer(self._most_bytes), attribute)
            except BaseException:  # noqa: BLE001 - pickling can raise anything
                return (
                    f". The cause is `self.{name}`: keep it in a local variable, or declare it "
                    "with @paxos_ray.transient"
                )
        return ""


def _without(transients: Container[str], state: Any) -> Any:
    """Return a `__getstate__` result without the given attributes."""
    if type(state) is tuple and state:  # (attributes, slots)
        return _without(transients, state[0]), *state[1:]
    if type(state) is not dict:
        return state
    return {name: value for name, value in state.copy().items() if name not in transients}
