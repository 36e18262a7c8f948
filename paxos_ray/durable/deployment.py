"""A deployment of durable actors: their code and settings, as plain values in the store.

- `class`, `methods`, `parameters`, `signatures`: the description for callers.
- `code`, `companions`, `arguments`: pickles of the class, of the other classes of its module, and
  of its constructor's arguments. `python` has compiled them, and `fingerprint` is their digest.
- `names`: the full names of the classes in `code`; their pickles only have the last part.
- `former`: the fingerprints of earlier code, and the digests of migrations that were corrected,
  each with the generation that has replaced it.
- `modules`: the names that the modules of its classes have had in any program.
- `generation`: counts the deployments. Each state is stored with the one that has written it.
- `migrations`: `(generation, name, digest, python, pickle)` of each function, for older states.
- `withdrawn`: `(digest, since, until)` of each migration that was withdrawn by going back to
  earlier code. The states of these generations have had it.
- `layouts`: `(generation, pickle)` for each one in which the fields of a class have changed.
- `ray_options` and `ray_digest`, `max_waiting`, and the `HostSettings`.
"""

from __future__ import annotations

import inspect
import logging
import pickle
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from io import BytesIO
from types import FunctionType
from typing import Any, Final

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
from paxos_ray.machines.pickling.layouts import layout_of, layouts_in
from paxos_ray.machines.pickling.structural_digest import examine_class
from paxos_ray.machines.pickling.user_modules import including_package_of
from paxos_ray.machines.standard.messages import MAX_WAITING
from paxos_ray.wire.errors import InvalidArgument

log = logging.getLogger("paxos_ray")

ACTOR_CLASS: Final[Key] = ("", "")
"""The name by which states refer to the actor's own class, so that it can be renamed."""

DEFAULTS: Final = {
    **HostSettings()._asdict(),
    "max_waiting": MAX_WAITING,
    "ray_options": pickle.dumps({}, 5),
    "ray_digest": "",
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


def describe_code(cls: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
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
        "companions": [each for each in companions_of(cls) if len(each[2]) < MESSAGE_BYTES // 16],
        "names": [key_of(own) for own in examine_class(cls)[1]],
        "arguments": arguments,
        "python": PYTHON,
        "fingerprint": fingerprint,
    }


def describe_ray_options(options: Mapping[str, Any]) -> dict[str, Any]:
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


def is_outdated(current: Mapping[str, Any], code: Mapping[str, Any]) -> bool:
    """Whether this code was replaced by that of the `current` deployment."""
    return code["fingerprint"] in current.get("former", ()) and current["python"] == PYTHON


def successor(
    current: Mapping[str, Any],
    cls: type,
    code: Mapping[str, Any],
    settings: Mapping[str, Any],
    migrate: Migrate | None,
    failed_migrations: Collection[str],
) -> dict[str, Any] | None:
    """The deployment that follows `current`, which is empty for new actors; None if it would be the
    same. Raises `InvalidClass` if `migrate` cannot be pickled."""
    generation = current.get("generation", 0) + 1
    is_new_code = code["fingerprint"] != current.get("fingerprint")
    new = {**DEFAULTS, "former": {}, "migrations": [], "withdrawn": [], "layouts": [], **current}
    new["former"], new["migrations"] = dict(new["former"]), list(new["migrations"])
    modules = {own.__module__ for own in examine_class(cls)[1]} - {"__main__"}
    new["modules"] = sorted(modules.union(current.get("modules", ())))
    if is_new_code:
        new.update(code)
        if current:
            _withdraw_migrations(
                new, new["former"].pop(code["fingerprint"], generation), generation
            )
            new["former"][current["fingerprint"]] = generation
        layouts = _layouts(cls, code)
        if not new["layouts"] or pickle.loads(new["layouts"][-1][1]) != layouts:
            new["layouts"] = [*new["layouts"], (generation, pickle.dumps(layouts, 5))]
    if migrate is not None:
        _add_migration(new, generation, migrate, failed_migrations if is_new_code else None)
    new["migration digests"] = [migration[2] for migration in new["migrations"]]
    new.update(settings)
    if all(current.get(name) == value for name, value in new.items() if name != "ray_options"):
        return None
    return {**new, "generation": generation}


def _withdraw_migrations(new: dict[str, Any], since: int, generation: int) -> None:
    """Withdraw the migrations from the generation `since` on: they are for later code."""
    later = [(known[2], known[0], generation) for known in new["migrations"] if known[0] >= since]
    new["withdrawn"] = [*new["withdrawn"], *later]
    new["migrations"] = [known for known in new["migrations"] if known[0] < since]


def _add_migration(
    new: dict[str, Any], generation: int, migrate: Migrate, failed: Collection[str] | None
) -> None:
    """Add a migration, unless it is known. It corrects the latest one of its name if that has
    failed, was compiled by another Python, or if the class is the same: `failed` is None then."""
    name = getattr(migrate, "__qualname__", type(migrate).__qualname__)
    try:
        digest, packed = digest_of(migrate, deep_classes=False), pack_function(migrate)
    except Exception as error:
        raise InvalidClass(f"migrate cannot be pickled: {format_error(error)}") from error
    migrations = new["migrations"]
    if digest in new["former"] or any(digest == known[2] for known in migrations):
        return
    index = max((i for i, known in enumerate(migrations) if known[1] == name), default=None)
    if index is not None:
        since, _, earlier, python, _ = migrations[index]
        if failed is None or earlier in failed or python != PYTHON:
            log.warning(
                "%s corrects the earlier migration of that name: it does not run for actors that "
                "were migrated already. Give a further migration another name",
                name,
            )
            new["former"][earlier] = generation
            migrations[index] = since, name, digest, PYTHON, packed
            return
    migrations.append((generation, name, digest, PYTHON, packed))


def _layouts(cls: type, code: Mapping[str, Any]) -> dict[Key, tuple[Any, ...]]:
    """The layouts of the classes that states refer to by name."""
    layouts = {ACTOR_CLASS: layout_of(cls)}
    for own in examine_class(cls)[1]:  # a dataclass with slots refers to its draft, of its name
        layouts.setdefault(key_of(own), layout_of(own))
    for module, name, packed in code["companions"]:
        for layout in list(layouts_in(packed).values())[:1]:
            layouts.setdefault((module, name), layout)
    return {key: tuple(layout) for key, layout in layouts.items() if layout.form != "class"}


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
