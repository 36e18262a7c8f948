"""The class of durable actors in a host, and the form of their states.

A state is the pickle of the actor's attributes if they are all plain, and otherwise of the actor.
It refers to the classes of the deployment by name, so new code gets it with its own classes.
"""

from __future__ import annotations

import inspect
import pickle
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.durable.deployment import ACTOR_CLASS, functions_of
from paxos_ray.durable.deployment_fields import Deployment, Migration, Withdrawal, layouts_of
from paxos_ray.durable.transient import transient_names
from paxos_ray.durable.values import plain_pickle
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.errors import (
    CannotSnapshot,
    InvalidArguments,
    InvalidClass,
    format_error,
)
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.pickling.by_value import (
    Catalogue,
    Key,
    key_of,
    load_class,
    pack,
    resolve,
    unpack,
)
from paxos_ray.machines.pickling.changed_classes import FieldMatcher, unpack_arguments
from paxos_ray.machines.pickling.layouts import layout_of
from paxos_ray.machines.pickling.structural_digest import examine_class

_PICKLING = ("__getstate__", "__reduce__", "__reduce_ex__", "__getnewargs__", "__slots__")


class ActorClass:
    """The code of a deployment, loaded. Raises `InvalidClass` if that fails."""

    def __init__(self, client: Client, deployment: Deployment) -> None:
        self._client, self._deployment = client, deployment
        self.name = deployment["class"]
        self.generation = deployment["generation"]
        if deployment["python"] != PYTHON:
            raise InvalidClass(
                f"{self.name} was compiled by Python {deployment['python']}, and the cluster runs "
                f"{PYTHON}: deploy it again with island.actors. The states are kept"
            )
        try:
            with AtHome(client):
                self.cls: Any = load_class(deployment["code"])
                own = _named(examine_class(self.cls)[1], deployment["names"])
                for module, name, packed in deployment["companions"]:
                    with suppress(Exception):  # most have nothing to do with the actors
                        own.setdefault((module, name), load_class(packed, own.get))
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            raise InvalidClass(f"{self.name} cannot be loaded: {format_error(error)}") from None
        self.functions = functions_of(self.cls)
        self.queries = frozenset(name for name, query in deployment["methods"].items() if query)
        self.transients = transient_names(self.cls)
        self.catalogue = Catalogue(own)
        self.catalogue.find_successor = self._find_class
        self._by_last_name = {name: cls for (_, name), cls in own.items()}
        self._former_modules = {"__main__", *deployment["modules"]} - {module for module, _ in own}
        self._is_simple = (
            layout_of(self.cls).form == "class"
            and not any(name in vars(base) for base in self.cls.__mro__[:-1] for name in _PICKLING)
            and all(base.__module__ != "builtins" for base in self.cls.__mro__[:-1])
        )
        self._layouts = [(change.since, change.unpack()) for change in layouts_of(deployment)]

    def arguments(self, payload: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The arguments of a call. Raises `InvalidArguments`."""
        try:
            if b"paxos_ray" not in payload:  # no handle, no user's class
                return pickle.loads(payload)  # type: ignore[no-any-return]
            with AtHome(self._client):
                args, kwargs = unpack_arguments(payload, self.catalogue, None, LEVEL)
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            raise InvalidArguments(f"the arguments cannot be read: {format_error(error)}") from None
        return args, kwargs

    def create(self, complete: Callable[[Any], Any]) -> Any:
        """A new actor. `complete` waits for a coroutine."""
        args, kwargs = self.arguments(self._deployment["arguments"])
        if not inspect.iscoroutinefunction(self.cls.__init__):
            return self.cls(*args, **kwargs)
        instance = self.cls.__new__(self.cls)
        complete(instance.__init__(*args, **kwargs))
        return instance

    def pack(self, instance: Any) -> bytes:
        """The state of an actor. Raises `CannotSnapshot` unless it can be loaded again."""
        attributes = getattr(instance, "__dict__", {})
        aside = {name: attributes.pop(name) for name in self.transients if name in attributes}
        try:
            state = plain_pickle(attributes) if self._is_simple else None
            if state is None:
                with AtHome(self._client):
                    state = pack(instance, self.catalogue, self._reduce)
                    unpack(state, self.catalogue)  # now, while the call can still be undone
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            why = f"the state of {self.name} cannot be stored: {format_error(error)}"
            raise CannotSnapshot(why + self._advice(attributes)) from None
        finally:
            attributes.update(aside)
        return state

    def migrations(self, version: int) -> list[Migration]:
        """The migrations that a state of this version has yet to get."""
        withdrawn = map(Withdrawal._make, self._deployment["withdrawn"])
        had = {each.digest for each in withdrawn if each.since <= version < each.until}
        migrations = map(Migration._make, self._deployment["migrations"])
        return [each for each in migrations if each.since > version and each.digest not in had]

    def load(self, state: bytes, version: int, migrate: Callable[[Any], Any] | None = None) -> Any:
        """The actor of a state. Fields and members of enums are matched by name, and `migrate` gets
        it before they must be complete. Raises whatever unpickling raises."""
        if b"paxos_ray" not in state:
            instance = self._instance_of(pickle.loads(state))
            return instance if migrate is None else migrate(instance)
        layouts = next(known for since, known in reversed(self._layouts) if since <= version)
        matcher = FieldMatcher(self.catalogue, before=layouts.get)
        with AtHome(self._client):
            value = matcher.load_complete(state) if migrate is None else matcher.load(state)
        if migrate is None:
            return self._instance_of(value)
        instance = migrate(self._instance_of(value))
        matcher.check_complete()
        return instance

    def load_migration(self, migration: Migration) -> Callable[[Any], Any]:
        """The function of a migration. Raises whatever unpickling raises."""
        if migration.python != PYTHON:
            raise InvalidClass(
                f"it was compiled by Python {migration.python}: pass it to island.actors again"
            )
        with AtHome(self._client):
            function: Callable[[Any], Any] = unpack(migration.packed, self.catalogue)
        return function

    def _instance_of(self, value: Any) -> Any:
        if type(value) is not dict:
            return value
        instance = self.cls.__new__(self.cls)
        if hasattr(instance, "__setstate__") and layout_of(self.cls).form == "class":
            instance.__setstate__(value)
        elif self._is_simple:
            vars(instance).update(value)
        else:
            for name, attribute in value.items():
                object.__setattr__(instance, name, attribute)
        return instance

    def _reduce(self, value: Any) -> tuple[Any, ...] | None:
        if value is self.cls:
            return resolve, (*ACTOR_CLASS, b"")
        if type(value).__name__ == "ObjectRef":
            raise TypeError("the value of an ObjectRef is lost with its owner, so store the value")
        return None

    def _find_class(self, key: Key, packed: bytes) -> type | None:
        """The present class for one in a state or in arguments. A module can have another name in
        the next program, such as `__main__`."""
        module, name = key
        cls = self.cls if key == ACTOR_CLASS else self.catalogue.get(key)
        if cls is None:
            cls = self._by_last_name.get(name)
            if cls is not None and packed:  # another module may have another class of that name
                is_moved = module in self._former_modules or cls.__module__ == "__main__"
                return cls if is_moved else None
            if cls is None and not packed:
                raise LookupError(f"the module of {self.name} no longer has the class {name}")
        return cls

    def _advice(self, attributes: Mapping[str, Any]) -> str:
        for name, attribute in attributes.items():
            try:
                with AtHome(self._client):
                    unpack(pack(attribute, self.catalogue, self._reduce), self.catalogue)
            except BaseException:  # noqa: BLE001 - pickling can raise anything
                return f". The cause is `self.{name}`: declare it with @paxos_ray.transient"
        return ""


def _named(classes: list[type], names: list[Key]) -> dict[Key, type]:
    """Loaded classes by the `names` that they had in the program, where they were found in the same
    order. Otherwise inner classes would be confused with each other."""
    left, named = list(names), dict[Key, type]()
    for cls in classes:
        for module, name in left:
            if (module, name.rpartition(".")[2]) == (cls.__module__, cls.__name__):
                left.remove((module, name))
                cls.__qualname__ = name
                break
        named.setdefault(key_of(cls), cls)
    return named
