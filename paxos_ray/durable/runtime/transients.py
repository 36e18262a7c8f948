"""Decides what becomes of an actor's transient values when it is loaded and when a turn ends.

A host keeps the cells of an actor's constants in `Actor.constants`, and replaces them with an
outcome's cells when it records that outcome. See `durable.unstored.constants`.
"""

# ruff: noqa: SLF001 - `transient` is public, so its other members are private

from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.transient import transient, transients_of
from paxos_ray.durable.unstored.constants import Cell, Constant
from paxos_ray.durable.unstored.numeric_settings import Settings, check_settings
from paxos_ray.durable.unstored.references import mutable_parts

SLOW_BUILD_S: Final = 0.5
"""Rebuilding a value that takes this long causes a warning."""

_MAX_SLOW_BUILDS: Final = 1_000


class Transients:
    """The transient attributes of the class in `code`. Thread-safe."""

    def __init__(self, code: ActorClass, warn: Callable[[str], None]) -> None:
        self._generation = code.generation
        self._warn = warn
        attributes = transients_of(code.cls).items()
        self.constants = {name: each for name, each in attributes if each._is_constant}
        self.others = {name: each for name, each in attributes if not each._is_constant}
        self._slow_builds: set[int] = set()
        self._holding_state: set[str] = set()

    def has_others(self, instance: object) -> bool:
        """Return whether an object has any transient value that is not a constant."""
        return not self.others.keys().isdisjoint(getattr(instance, "__dict__", ()))

    def on_loaded(self, instance: object, actor: Actor, is_committed: bool) -> None:
        """Connect a new object to its actor's constants, except those that it has already built.

        `is_committed` is false if the object was created or migrated.
        """
        for name, attribute in self.constants.items():
            if type(vars(instance).get(name)) is not Constant:
                vars(instance)[name] = attribute._new_constant(
                    self._cell(actor, name), is_committed
                )

    def on_unchanged(self, instance: object, actor: Actor) -> None:
        """Share the constants that a turn has built without changing its actor."""
        for _, constant in self._constants_of(instance):
            constant.share(actor.is_copy)

    def on_undone(
        self, instance: object, actor: Actor, used: Collection[str], has_loop: bool
    ) -> None:
        """Clean up after a failed turn that left the stored attributes unchanged.

        The turn may have changed the values that it `used`, and through them any that share a part
        with one. If the actor `has_loop`, a value's tasks end only with that loop, so all
        values are dropped together.
        """
        attributes = vars(instance)
        affected = self._affected(instance, used)
        for name in self.others if affected and has_loop else affected:
            attributes.pop(name, None)
        for name, constant in self._constants_of(instance):
            if constant.cell is not self._cell(actor, name):  # the turn discarded the value
                del attributes[name]
        self.on_loaded(instance, actor, is_committed=True)
        self.on_unchanged(instance, actor)

    def commit(self, instance: object) -> dict[Any, Cell]:
        """Return the `Actor.constants` for an object whose state is about to be committed."""
        constants = self._constants_of(instance)
        return {(self._generation, name): each.commit(instance) for name, each in constants}

    def for_copy(self, instance: object) -> dict[Any, Cell]:
        """Return the `Actor.constants` for a copy of an open run's object."""
        constants = self._constants_of(instance)
        return {(self._generation, name): each.cell_for_copy(instance) for name, each in constants}

    def on_built(self, invocation: Any, name: str, before: Settings) -> None:
        """Raise `InvalidClass` if a turn's builder changed the settings. Runs must finish."""
        if isinstance(invocation, Turn):
            check_settings(before, f"the transient attribute `{name}`")

    def note_time(self, invocation: Any, name: str, time_s: float) -> None:
        """Warn if a slow value was built for the same actor before, and could have been kept."""
        if time_s < SLOW_BUILD_S:
            return
        build = hash((invocation.actor_key, name))
        if build not in self._slow_builds:
            if len(self._slow_builds) < _MAX_SLOW_BUILDS:
                self._slow_builds.add(build)
        elif name in self.others:
            self._warn(
                f"the transient attribute `{name}` is slow to build, and is rebuilt after failed "
                "turns, for runs and for queries on copies. If methods never change it, declare it "
                "with @paxos_ray.transient(constant=True)"
            )
        elif name in self._holding_state:
            self._warn(
                f"the constant `{name}` is slow to build, and cannot be shared because it holds a "
                "mutable part of another attribute. Build it from a copy of that attribute"
            )

    def _cell(self, actor: Actor, name: str) -> Cell:
        cell: Cell = actor.constants.setdefault((self._generation, name), Cell())
        return cell

    def _constants_of(self, instance: object) -> Iterator[tuple[str, Constant]]:
        for name, attribute in self.constants.items():
            constant = attribute._constant_of(instance)
            if constant.holds_state:
                self._holding_state.add(name)
            yield name, constant

    def _affected(self, instance: object, used: Collection[str]) -> set[str]:
        """Return the used values' names, and those of the values that are connected to them."""
        attributes = vars(instance)
        affected = self.others.keys() & used
        unused = (self.others.keys() & attributes.keys()) - affected
        if not (affected and unused):
            return affected
        parts = {
            name: mutable_parts([attributes.get(name)], instance) for name in affected | unused
        }
        with_actor = {name for name, each in parts.items() if id(instance) in each.objects}
        if affected & with_actor:  # the actor leads to all the others
            return affected | unused

        def are_connected(name: str, other: str) -> bool:
            # A library may hold a value where the garbage collector cannot see it.
            builders = self.others
            is_built_from = _may_read(builders[name], other) or _may_read(builders[other], name)
            return is_built_from or name in with_actor or parts[name].overlap(parts[other])

        pending = list(affected)
        while pending:
            other = pending.pop()
            connected = {name for name in unused - affected if are_connected(name, other)}
            affected |= connected
            pending += connected
        return affected


def _may_read(attribute: transient[Any], name: str) -> bool:
    code = getattr(attribute._make, "__code__", None)
    return code is not None and name in code.co_names
