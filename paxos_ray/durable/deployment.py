"""Makes the deployments of durable actors: see `deployment_fields`."""

from __future__ import annotations

import inspect
import logging
import pickle
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from io import BytesIO
from types import FunctionType
from typing import Any, Final, cast

from paxos_ray.durable.deployment_fields import (
    Code,
    Deployment,
    LayoutChange,
    Migration,
    Withdrawal,
    layouts_of,
)
from paxos_ray.durable.host.slots import HostSettings
from paxos_ray.durable.transient import transient_names
from paxos_ray.durable.values import MESSAGE_BYTES
from paxos_ray.handles.objects import Handle
from paxos_ray.machines.classes.call_digest import describe_parameters
from paxos_ray.machines.classes.decorators import is_query
from paxos_ray.machines.classes.deployed_class import PYTHON, companions_of
from paxos_ray.machines.errors import InvalidArguments, InvalidClass, TooLarge, format_error
from paxos_ray.machines.pickling.by_value import Key, key_of, pack, pack_class, pack_function
from paxos_ray.machines.pickling.fingerprint import CodeReader, fingerprints
from paxos_ray.machines.pickling.layouts import Layout, layout_of, layouts_in
from paxos_ray.machines.pickling.structural_digest import examine_class
from paxos_ray.machines.pickling.user_modules import including_package_of
from paxos_ray.machines.standard.actor_rows import named, plain
from paxos_ray.machines.standard.backlog import MAX_WAITING
from paxos_ray.wire.errors import InvalidArgument

log = logging.getLogger("paxos_ray")

ACTOR_CLASS: Final[Key] = ("", "")
"""The name by which states refer to the actor's own class, so that it can be renamed."""

_NOTHING_DEPLOYED: Final = {
    **HostSettings()._asdict(),
    "max_waiting": MAX_WAITING,
    "ray_options": pickle.dumps({}, 5),
    "ray_digest": "",
    "generation": 0,
    "former": {},
    "modules": [],
    "migrations": [],
    "withdrawn": [],
    "layouts": [],
}

RAY_OPTIONS: Final = (
    *("num_cpus", "num_gpus", "memory", "resources", "accelerator_type", "label_selector"),
    *("runtime_env", "scheduling_strategy"),
)
"""The options of Ray that users can set for hosts."""

Migrate = Callable[[Any], Any]


def unwrap(cls: Any) -> tuple[type, dict[str, Any]]:
    """A plain class, and the options that `@ray.remote` has given it. Raises `InvalidClass`."""
    options: Mapping[str, Any] = {}
    if not isinstance(cls, type) and hasattr(cls, "__ray_actor_class__"):
        cls, options = cls.__ray_actor_class__, getattr(cls, "_default_options", {})
    if not isinstance(cls, type):
        raise InvalidClass(f"durable actors need a class, not {cls!r}")
    return cls, {name: options[name] for name in RAY_OPTIONS if options.get(name) is not None}


def functions_of(cls: type) -> dict[str, FunctionType]:
    """The methods of a class, without special ones. Timers can call private ones, too."""
    members = {name: inspect.getattr_static(cls, name, None) for name in dir(cls)}
    return {
        name: member
        for name, member in members.items()
        if isinstance(member, FunctionType) and not name.startswith("__")
    }


def describe_code(cls: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Code:
    """The fields of a deployment that have the class. Raises `InvalidClass`, `InvalidArguments`,
    `TooLarge`."""
    name = cls.__qualname__
    public = {method: each for method, each in functions_of(cls).items() if method[0] != "_"}
    if not public:
        raise InvalidClass(f"{name} has no public method")
    if transient_names(cls) and not cls.__dictoffset__:
        raise InvalidClass(f"{name} has transient attributes: add '__dict__' to its __slots__")
    try:
        inspect.signature(cls).bind(*args, **kwargs)
    except TypeError as error:
        raise InvalidArguments(
            f"{name}(): {error}. Pass the constructor's arguments as args= and kwargs=; they are "
            "the same for all actors, and paxos_ray.context().key has each one's key"
        ) from None
    except ValueError:
        pass  # a base written in C has no signature
    try:
        code, arguments = pack_class(cls, BytesIO()), pack((args, kwargs))
        with including_package_of(cls):
            fingerprint = digest_of((cls, args, kwargs))
    except Exception as error:
        raise InvalidClass(
            f"{name} cannot be pickled: {format_error(error)}. Create what it needs in a method "
            "that is marked with @paxos_ray.transient"
        ) from error
    if len(code) + len(arguments) > MESSAGE_BYTES:
        raise TooLarge(
            f"{name} has {len(code) + len(arguments):,} bytes with its global variables and "
            f"arguments, and the limit is {MESSAGE_BYTES:,}: load large values in a method that is "
            "marked with @paxos_ray.transient"
        )
    parameters = {
        method: list(inspect.signature(function).parameters.values())[1:]
        for method, function in public.items()
    }
    return {
        "class": name,
        "methods": {method: is_query(function) for method, function in public.items()},
        "parameters": {method: [p.name for p in each] for method, each in parameters.items()},
        "signatures": {method: describe_parameters(each) for method, each in parameters.items()},
        "code": code,
        "companions": [
            (module, other, packed)
            for module, other, packed in companions_of(cls)
            if len(packed) < MESSAGE_BYTES // 16
        ],
        "names": [key_of(own) for own in examine_class(cls)[1]],
        "arguments": arguments,
        "python": PYTHON,
        "fingerprint": fingerprint,
    }


def describe_ray_options(options: Mapping[str, Any]) -> dict[str, object]:
    """The fields of a deployment that have these options. Raises `InvalidArgument`."""
    unknown = sorted(map(str, set(options) - set(RAY_OPTIONS)))
    if unknown:
        allowed = ", ".join(RAY_OPTIONS)
        raise InvalidArgument(f"ray_options cannot contain {', '.join(unknown)}, only {allowed}")
    digest = digest_of(sorted(options.items())) if options else ""
    return {"ray_options": pack(dict(options)), "ray_digest": digest}


def stored_fingerprint(
    stored: Sequence[str], cls: type, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> str:
    """The first of the `stored` fingerprints that some release has given this code; if there is
    none, its present one."""
    reader = partial(_ActorCodeReader, cyclic=True, deep=True)
    with including_package_of(cls):
        own = list(fingerprints((cls, tuple(args), dict(kwargs)), reader))
    return next((fingerprint for fingerprint in stored if fingerprint in own), own[0])


def is_outdated(current: Deployment, code: Code) -> bool:
    """Whether this code was replaced by that of the `current` deployment."""
    return code["fingerprint"] in current["former"] and current["python"] == PYTHON


def successor(
    current: Deployment | None,
    cls: type,
    code: Code,
    settings: Mapping[str, object],
    migrate: Migrate | None,
    failed_migrations: Collection[str],
) -> Deployment | None:
    """The deployment that follows `current`, with these of its `Settings` changed; None if it would
    be the same. Raises `InvalidClass` if `migrate` cannot be pickled."""
    new = cast(Deployment, {**_NOTHING_DEPLOYED, **(current or {}), **settings})
    generation = new["generation"] + 1
    is_new_code = current is None or code["fingerprint"] != current["fingerprint"]
    new["former"] = dict(new["former"])
    modules = {own.__module__ for own in examine_class(cls)[1]} - {"__main__"}
    new["modules"] = sorted(modules.union(new["modules"]))
    if is_new_code:
        new = {**new, **code}
        if current is not None:
            replaced_in = new["former"].pop(code["fingerprint"], generation)
            _withdraw_migrations(new, replaced_in, generation)
            new["former"][current["fingerprint"]] = generation
        layouts, earlier = _layouts(cls, code), layouts_of(new)
        if not earlier or earlier[-1].unpack() != layouts:
            new["layouts"] = plain([*earlier, LayoutChange.of(generation, layouts)])
    if migrate is not None:
        _add_migration(new, generation, migrate, failed_migrations if is_new_code else None)
    new["migration digests"] = [known.digest for known in named(Migration, new["migrations"])]
    if current is not None and {**new, "ray_options": b""} == {**current, "ray_options": b""}:
        return None
    return {**new, "generation": generation}


def _withdraw_migrations(new: Deployment, since: int, generation: int) -> None:
    """Withdraw the migrations from the generation `since` on: they are for later code."""
    migrations = named(Migration, new["migrations"])
    later = (Withdrawal(m.digest, m.since, generation) for m in migrations if m.since >= since)
    new["withdrawn"] = new["withdrawn"] + plain(later)
    new["migrations"] = plain(known for known in migrations if known.since < since)


def _add_migration(
    new: Deployment, generation: int, migrate: Migrate, failed: Collection[str] | None
) -> None:
    """Add a migration, unless it is known. It corrects the latest one of its name if that has
    failed, was compiled by another Python, or if the class is the same: `failed` is None then."""
    name = getattr(migrate, "__qualname__", type(migrate).__qualname__)
    try:
        digest, packed = digest_of(migrate, deep_classes=False), pack_function(migrate)
    except Exception as error:
        raise InvalidClass(f"migrate cannot be pickled: {format_error(error)}") from error
    migrations = named(Migration, new["migrations"])
    if digest in new["former"] or any(digest == known.digest for known in migrations):
        return
    added = Migration(generation, name, digest, PYTHON, packed)
    earlier = next((known for known in reversed(migrations) if known.name == name), None)
    if earlier and (failed is None or earlier.digest in failed or earlier.python != PYTHON):
        log.warning(
            "%s corrects the earlier migration of that name: it does not run for actors that "
            "were migrated already. Give a further migration another name",
            name,
        )
        new["former"][earlier.digest] = generation
        migrations[migrations.index(earlier)] = added._replace(since=earlier.since)
    else:
        migrations.append(added)
    new["migrations"] = plain(migrations)


def _layouts(cls: type, code: Code) -> dict[Key, Layout]:
    """The layouts of the classes that states refer to by name."""
    layouts = {ACTOR_CLASS: layout_of(cls)}
    for own in examine_class(cls)[1]:  # a dataclass with slots refers to its draft, of its name
        layouts.setdefault(key_of(own), layout_of(own))
    for module, name, packed in code["companions"]:
        for layout in list(layouts_in(packed).values())[:1]:
            layouts.setdefault((module, name), layout)
    return {key: layout for key, layout in layouts.items() if layout.form != "class"}


def digest_of(value: Any, deep_classes: bool = True) -> str:
    """A digest of code that is the same in each run of a program. Without `deep_classes`, classes
    count by their names."""
    reader = _ActorCodeReader(cyclic=True, deep=True)
    reader.deep_classes = deep_classes
    return examine_class(value, reader)[0]


class _ActorCodeReader(CodeReader):
    """The methods of durable actors use things whose inner state differs from run to run."""

    deep_classes = True

    def _lenient(self, value: Any) -> bytes:
        kind = type(value)
        if isinstance(value, Handle):
            return self.of(("handle", value.__reduce__()[1][1]))
        if isinstance(value, random.Random):
            return self.of("random")
        if kind.__module__.startswith("ray.") and kind.__name__ in (
            "RemoteFunction",
            "ActorHandle",
        ):
            return self.of((vars(value).get("_function"), vars(value).get("_default_options")))
        if hasattr(kind, "__ray_actor_class__"):
            return self.of(unwrap(value))
        return super()._lenient(value)

    def _state(self, state: Any) -> bytes:
        if type(state) is dict:  # Ray adds it to the functions that it calls
            state = {name: value for name, value in state.items() if name != "__signature__"}
        return super()._state(state)

    def _class(self, cls: type) -> bytes:
        return super()._class(cls) if self.deep_classes else self.of(cls.__qualname__)
