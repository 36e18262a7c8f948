"""Pickles the actor of an open run, for a live query.

`ActorClass.pack` removes the transient attributes from an actor while it pickles it. That is safe
after a turn, but the steps of an open run may be using the actor in other threads. So here the
actor stays untouched, and the transient attributes are left out of its reduction instead.
"""

from collections.abc import Container
from functools import partial
from typing import Any

from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_buffers import Buffers
from paxos_ray.durable.states.state_pickling import as_state
from paxos_ray.durable.states.state_splitting import BuffersTooLarge, Packed, PickleTooLarge
from paxos_ray.machines.errors import CannotSnapshot, TooLarge, format_error
from paxos_ray.machines.user_code.reducer import Reduce
from paxos_ray.machines.user_code.reductions.common import attributes_of


class StateCopier:
    """Pickles the state of `actor`, up to `most_bytes`. `reduce` replaces the reducer of `code`."""

    def __init__(self, code: ActorClass, actor: Any, reduce: Reduce, most_bytes: int) -> None:
        self._code = code
        self._actor = actor
        self._reduce = reduce
        self._most_bytes = most_bytes

    def pack(self, earlier: Buffers | None) -> Packed:
        """See `ActorClass.pack`. Buffers do not count toward the limit."""
        splitter = self._code.splitter
        split = partial(
            splitter.pack, self._reduce_part, earlier, None, most_bytes=self._most_bytes
        )
        try:
            packed = None
            # Use the same form that a turn would produce, so a query can quickly tell that it
            # changed nothing.
            if self._code.has_only_attributes:
                packed = splitter.pack_plain(self._attributes(), earlier, self._most_bytes)
            return packed or as_state(split, self._actor)
        except BuffersTooLarge as error:
            raise TooLarge(str(error)) from None
        except PickleTooLarge:
            why = f"it is too large{self._advice()}. {copy_limit(self._most_bytes)}"
            raise TooLarge(why) from None
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            raise CannotSnapshot(format_error(error) + self._advice()) from None

    def _attributes(self) -> Any:
        return _without(self._code.transients, attributes_of(self._actor))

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
        measure = partial(
            self._code.splitter.pickle_size, self._reduce_part, most_bytes=self._most_bytes
        )
        for name, attribute in self._attributes().items():
            try:
                as_state(measure, attribute)
            except BaseException:  # noqa: BLE001 - pickling can raise anything
                return (
                    f". The cause is `self.{name}`: keep it in a local variable, or declare it "
                    "with @paxos_ray.transient"
                )
        return ""


def copy_limit(most_bytes: int) -> str:
    """Return the sentence that explains the size limit of a copy."""
    return f"The limit is a quarter of cache_bytes, {most_bytes:,}"


def _without(transients: Container[str], state: Any) -> Any:
    """Return a `__getstate__` result without the given attributes."""
    if type(state) is tuple and state:  # (attributes, slots)
        return _without(transients, state[0]), *state[1:]
    if type(state) is not dict:
        return state
    return {name: value for name, value in state.copy().items() if name not in transients}
