"""Builds durable actor deployments. See `data.deployment_fields`."""

import inspect
import pickle
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from io import BytesIO
from types import FunctionType
from typing import Any, Final, cast

from paxos_ray.durable.code.code_reader import RAY_OPTIONS, ActorCodeReader, digest_of
from paxos_ray.durable.code.installed_code import installed_parts
from paxos_ray.durable.code.local_values import lacks_local_values, reduce_deployed
from paxos_ray.durable.code.migrations import GivenMigrations, MigrationPlan
from paxos_ray.durable.code.ray_handles import has_other_handles
from paxos_ray.durable.code.reach import Reach
from paxos_ray.durable.code.versions import (
    can_run,
    has_more_parts,
    resembles_former,
    version_of,
    with_code,
    without_replaced_parts,
)
from paxos_ray.durable.data.deployment_fields import (
    Code,
    Deployment,
    Description,
    HostSettings,
    LayoutChange,
    is_explicit,
    layouts_of,
    source_of,
)
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.hosted import hosting_of
from paxos_ray.durable.transient import check_transients
from paxos_ray.machines.actors.schema.rows import CREATE, plain
from paxos_ray.machines.classes.call_digest import describe_parameters
from paxos_ray.machines.classes.call_shapes import shapes_of
from paxos_ray.machines.classes.decorators import (
    failure_handler,
    is_concurrent,
    is_query,
    is_workflow,
)
from paxos_ray.machines.classes.deployed_class import PYTHON, companion_classes
from paxos_ray.machines.errors import InvalidArguments, InvalidClass, TooLarge, format_error
from paxos_ray.machines.standard.backlog import MAX_WAITING
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.user_code.applications import Key, key_of
from paxos_ray.machines.user_code.by_value import LimitedBuffer, pack, pack_for_hosts
from paxos_ray.machines.user_code.changed_classes import removed_fields
from paxos_ray.machines.user_code.checks.constant_finder import unpicklable
from paxos_ray.machines.user_code.digests.fingerprint import fingerprints
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from paxos_ray.machines.user_code.layouts import (
    Layout,
    hidden_fields,
    hidden_fields_in,
    is_digest,
    layout_of,
    layouts_in,
)
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode
from paxos_ray.machines.user_code.reductions.common import reduce_converted
from paxos_ray.machines.user_code.reductions.process_values import reduce_fresh
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

ACTOR_CLASS: Final[Key] = ("", "")
"""The name that stored state uses for the actor's own class, so the class can be renamed."""

_DEFAULTS: Final = HostSettings()

_CONSTRUCTOR_ADVICE: Final = (
    ". Pass the constructor's arguments as args= and kwargs= if they are the same for all actors, "
    "which can read their key from paxos_ray.context().key. To give each actor its own, pass "
    "auto_create=False and call the group's create(key, …)"
)

_NOTHING_DEPLOYED: Final = {
    # Omits newer settings, or an unchanged program would modify a deployment stored by 0.7.
    "attempts": _DEFAULTS.attempts,
    "state_bytes": _DEFAULTS.state_bytes,
    "cache_bytes": _DEFAULTS.cache_bytes,
    "idle_s": _DEFAULTS.idle_s,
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


class CannotPickle(Exception):
    """A class cannot be deployed by value. The message says why."""


def functions_of(cls: type) -> dict[str, FunctionType]:
    """Return a class's non-dunder methods, including private ones, which timers can call."""
    members = {name: inspect.getattr_static(cls, name, None) for name in dir(cls)}
    return {
        name: member
        for name, member in members.items()
        if isinstance(member, FunctionType) and not name.startswith("__")
    }


def describe_code(
    cls: type, args: tuple[Any, ...], kwargs: dict[str, Any], is_copied: bool = True
) -> Code:
    """Return the deployment fields that contain the pickled class.

    `is_copied` is false if the hosts run the live class. Raises `CannotPickle`, `InvalidClass`,
    `InvalidArguments` or `TooLarge`.
    """
    name = cls.__qualname__
    check_class(cls, args, kwargs)
    reader = ActorCodeReader()
    try:
        code = pack_for_hosts([cls], BytesIO(), reduce_deployed)
        arguments = pack((args, kwargs), reduce=reduce_argument)
        companions = companion_classes(cls)
        with including_package_of(cls):
            fingerprint, _ = examine_class((cls, args, kwargs), reader)  # type: ignore[arg-type]
            reach = Reach((cls, args, kwargs), companions)
            parts = reach.parts()
    except Exception as error:
        raise _cannot_pickle(cls, error) from error
    check_size(name, len(code) + len(arguments))
    if is_copied:
        _warn_of_seeded(name, reach.seeded)

    _, own = examine_class(cls)
    packed_companions = _packed(companions)
    others = (each for each in reach.related if each not in (*own, *companions))
    packed_related = _packed(each for each in others if is_user_module(each.__module__))
    in_use = [each for each in (*packed_companions, *packed_related) if reach.is_in_use(each)]
    description = describe_methods(cls, fingerprint)
    if description["workflows"]:  # any run can be pinned later
        parts.update(installed_parts(cls))
    return {
        **description,
        "code": pack_for_hosts([cls, *in_use], BytesIO(), reduce_deployed) if in_use else code,
        "companions": [(*key_of(each), packed) for each, packed in packed_companions.items()],
        "related": [(*key_of(each), packed) for each, packed in packed_related.items()],
        "imports": sorted(reach.imports),
        "parts": parts,
        "outlines": [reach.outline()],
        "names": list(map(key_of, own)),
        "arguments": arguments,
        "python": PYTHON,
        "ray_actors": list(reader.ray_actors),
    }


def describe_methods(cls: type, fingerprint: str) -> Description:
    """Return the deployment fields that describe a class to callers and the store."""
    name = cls.__qualname__
    functions = functions_of(cls)
    public = {method: each for method, each in functions.items() if method[0] != "_"}
    parameters = {method: _parameters_after_self(each) for method, each in public.items()}
    init = inspect.getattr_static(cls, "__init__")
    constructor = {CREATE: init} if isinstance(init, FunctionType) else {}
    described: Description = {
        "class": name,
        "methods": {method: is_query(function) for method, function in public.items()},
        "parameters": {method: [p.name for p in each] for method, each in parameters.items()},
        "signatures": {method: describe_parameters(each) for method, each in parameters.items()},
        "concurrent": [method for method, function in public.items() if is_concurrent(function)],
        "workflows": [method for method, each in functions.items() if is_workflow(each)],
        "shapes": {fingerprint: shapes_of(public | constructor)},
        "fingerprint": fingerprint,
    }
    with suppress(ValueError):  # a base written in C has no signature
        described["parameters"][CREATE] = list(signature_of(cls).parameters)
    if handlers := checked_handlers(name, functions):
        described["on_failure"] = {fingerprint: handlers}
    return described


def reduce_argument(value: Any) -> tuple[Any, ...] | None:
    """The `Reduce` hook for constructor arguments."""
    return reduce_fresh(value) or reduce_converted(value)


def _parameters_after_self(method: FunctionType) -> list[inspect.Parameter]:
    return list(signature_of(method).parameters.values())[1:]


def check_size(name: str, size: int) -> None:
    """Raise `TooLarge` if the named class's pickles exceed the size limit."""
    if size > MESSAGE_BYTES:
        raise TooLarge(
            f"{name} is {size:,} bytes with its global variables and arguments, and the limit is "
            f"{MESSAGE_BYTES:,}: load large values in a method marked with "
            "@paxos_ray.transient(constant=True), or at module level with source=True"
        )


def check_class(cls: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Validate a durable actor class. Raises `InvalidClass` or `InvalidArguments`."""
    name = cls.__qualname__
    if all(method[0] == "_" for method in functions_of(cls)):
        raise InvalidClass(f"{name} has no public method")
    for method, function in functions_of(cls).items():
        if is_workflow(function) and is_query(function):
            raise InvalidClass(f"{name}.{method} cannot be both a workflow and a query")
    check_transients(cls, bool(hosting_of(cls).shared_loop))
    if not is_explicit(args):
        check_constructor(cls, args, kwargs, _CONSTRUCTOR_ADVICE)


def check_constructor(
    cls: type, args: tuple[Any, ...], kwargs: dict[str, Any], advice: str = ""
) -> None:
    """Raise `InvalidArguments` unless the class's constructor accepts these arguments."""
    try:
        signature_of(cls).bind(*args, **kwargs)
    except TypeError as error:
        raise InvalidArguments(f"{cls.__qualname__}(): {error}{advice}") from None
    except ValueError:
        pass  # a base written in C has no signature


def _cannot_pickle(cls: type, error: Exception) -> CannotPickle:
    why = f"{cls.__qualname__} cannot be pickled: {format_error(error)}"
    with suppress(Exception):  # examining user values can raise anything
        if culprit := unpicklable(cls):
            why += f". It refers to {culprit}"
    return CannotPickle(why)


def _warn_of_seeded(name: str, users: Iterable[str]) -> None:
    for user in sorted(users):
        log.warning(
            "%s has a random generator that was seeded or used before %s was deployed, so every "
            "host repeats its numbers. Use the functions of `random`, or give each actor a "
            "generator of its own in __init__",
            user,
            name,
        )


def _packed(classes: Iterable[type]) -> dict[type, bytes]:
    """Pickle the classes that are small enough. The rest are sent with their instances."""
    packed = {}
    for cls in classes:
        with suppress(Exception):  # many classes have nothing to do with the actors
            buffer = LimitedBuffer(MESSAGE_BYTES // 16)
            packed[cls] = pack_for_hosts([cls], buffer, reduce_deployed)
    return packed


def describe_ray_options(options: Mapping[str, Any]) -> dict[str, object]:
    """Return the deployment fields for these Ray options. Raises `InvalidArgument`."""
    unknown = sorted(map(str, set(options) - set(RAY_OPTIONS)))
    if unknown:
        allowed = ", ".join(RAY_OPTIONS)
        raise InvalidArgument(f"ray_options cannot contain {', '.join(unknown)}, only {allowed}")
    digest = digest_of(sorted(options.items())) if options else ""
    return {"ray_options": pack(dict(options)), "ray_digest": digest}


def stored_version(
    current: Deployment, code: Code, cls: type, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> str:
    """Return the fingerprint that `current` uses or will use for this code. See `versions`."""
    if lacks_local_values(code):  # earlier releases never deployed such code
        return version_of(current, [code["fingerprint"]], code["parts"])
    with including_package_of(cls):
        own = list(fingerprints((cls, tuple(args), dict(kwargs)), ActorCodeReader))
    return version_of(current, own, code["parts"])


def is_outdated(current: Deployment, code: Code) -> bool:
    """Return whether the `current` deployment has superseded this code."""
    return code["fingerprint"] in current["former"] and can_run(current)


def successor(
    current: Deployment | None,
    cls: type,
    code: Code,
    settings: Mapping[str, object],
    migrations: GivenMigrations,
    failed_migrations: Collection[str],
) -> Deployment | None:
    """Return the deployment that follows `current`, or None if nothing would change.

    `settings` contains the `Settings` to change. Raises `InvalidClass` or `MigrationChanged`.
    """
    new = cast(Deployment, {**_NOTHING_DEPLOYED, **(current or {}), **settings})
    generation = new["generation"] + 1
    is_new_code = current is None or code["fingerprint"] != current["fingerprint"]
    new["former"] = dict(new["former"])  # modified in place, so do not share it with `current`
    modules = {each.__module__ for each in _own_classes(cls, code)} - {"__main__"}
    new["modules"] = sorted(modules.union(new["modules"]))  # as this program names them

    replaced_in = None
    if is_new_code or _differs_in_details(new, code):
        new = with_code(new, code)
        if migrations.is_latest:
            new = without_replaced_parts(new, code)
        if is_new_code and current is not None:
            replaced_in = new["former"].pop(code["fingerprint"], None)
            new["former"][current["fingerprint"]] = generation
        if current is not None:
            _add_former_packages(new, current)
            new["layouts"] = plain(_with_member_digests(current))
        _add_layouts(new, cls, generation)
    # When rolling back to earlier code, this is the last generation that used that code.
    returns_to = None if replaced_in is None else replaced_in - 1

    plan = MigrationPlan(new, generation, failed_migrations)
    if returns_to is not None:
        plan.return_to(returns_to)
    plan.add(migrations, is_new_code)
    plan.store()

    if current is not None:
        if returns_to is not None:
            plan.warn_of_return(returns_to, migrations)
            _warn_of_lost_fields(current, new)
        elif is_new_code:
            plan.warn_of_new_code(migrations)
            if not migrations.downgrade:
                _warn_of_resemblance(current, code)
        else:
            plan.warn_of_same_code()
        # Equal options can have different pickles, so only their `ray_digest` is compared.
        if {**new, "ray_options": b""} == {**current, "ray_options": b""}:
            return None
    return {**new, "generation": generation}


def _differs_in_details(current: Deployment, code: Code) -> bool:
    """Return whether code must be deployed even though its fingerprint is unchanged."""
    # A pickle from 0.18 or earlier has no text, and possibly no annotations.
    if has_bare_bytecode(current["code"]) and not has_bare_bytecode(code["code"]):
        return True
    has_other_options = source_of(current) != source_of(code)
    return has_other_options or has_other_handles(current, code) or has_more_parts(current, code)


def _own_classes(cls: type, code: Code) -> list[type]:
    """Return the classes that stored state refers to by name alone."""
    return [cls] if source_of(code) else examine_class(cls)[1]


def _add_former_packages(new: Deployment, current: Deployment) -> None:
    """Record the top-level packages and modules that were removed from the application."""
    before = source_of(current)
    after = source_of(new)
    removed = set(before.packages if before else ()).difference(after.packages if after else ())
    if removed:
        new["former_packages"] = sorted(removed.union(current.get("former_packages", ())))


def _with_member_digests(current: Deployment) -> list[LayoutChange]:
    """Return a deployment's layouts, adding the enum members omitted before 0.16.

    The members come from the deployment's pickled code, so stored values keep the meaning that this
    code gives them.
    """
    changes = layouts_of(current)
    enums = {key: layout for key, layout in changes[-1].unpack().items() if layout.form == "enum"}
    if not enums or source_of(current) is not None:
        return changes
    pickled: dict[Key, Layout] = {}
    for packed in (*(packed for _, _, packed in current["companions"]), current["code"]):
        with suppress(Exception):  # then its members are matched by value
            pickled.update(layouts_in(packed))
    missing = {
        key: [(name, value) for name, value in pickled[key].members if is_digest(value)]
        for key, layout in enums.items()
        if pickled.get(key, layout) != layout
    }

    def completed(change: LayoutChange) -> LayoutChange:
        layouts = change.unpack()
        for key in layouts.keys() & missing.keys():
            layout = layouts[key]
            if layout.form == "enum" and layout == layout.without_digests():
                layouts[key] = layout._replace(members=(*layout.members, *missing[key]))
        return LayoutChange.of(change.since, layouts, change.hidden())

    return list(map(completed, changes)) if missing else changes


def _add_layouts(deployment: Deployment, cls: type, generation: int) -> None:
    """Record the layouts and hidden fields of the classes that stored state refers to by name."""
    layouts = {ACTOR_CLASS: layout_of(cls)}
    found = [(ACTOR_CLASS, hidden_fields(cls))]
    for each in _own_classes(cls, deployment):
        # The first class with a name wins. A dataclass with slots refers to the original class that
        # it was built from, which has the same name.
        layouts.setdefault(key_of(each), layout_of(each))
        found.append((key_of(each), hidden_fields(each)))
    for module, name, packed in deployment["companions"]:
        # The first layout in a pickle belongs to the pickled class itself.
        layout = next(iter(layouts_in(packed).values()), None)
        if layout is not None:
            layouts.setdefault((module, name), layout)
        found.append(((module, name), hidden_fields_in(packed)))
    layouts = {key: layout for key, layout in layouts.items() if layout.form != "class"}
    hidden = {key: names for key, names in found if names}
    earlier = layouts_of(deployment)
    if not earlier or earlier[-1].unpack() != layouts or earlier[-1].hidden() != hidden:
        deployment["layouts"] = plain([*earlier, LayoutChange.of(generation, layouts, hidden)])


def _warn_of_resemblance(current: Deployment, code: Code) -> None:
    if resembles_former(current, code):
        log.warning(
            "%s has the code of an earlier deployment, but different constants or args, so it "
            "counts as new and replaces the current code. If this is an old program, deploy the "
            "newer one with downgrade=True, and read paths and variables inside methods",
            code["class"],
        )


def _warn_of_lost_fields(current: Deployment, new: Deployment) -> None:
    before = layouts_of(current)[-1].unpack()
    after = layouts_of(new)[-1].unpack()
    lost = [
        f"`{name or new['class']}.{field}`"
        for module, name in sorted(before.keys() & after.keys())
        for field in removed_fields(before[module, name], after[module, name])
    ]
    if lost:
        log.warning(
            "actors that this code modifies will lose %s, because it does not define those "
            "fields. To keep the values, add the fields",
            ", ".join(lost),
        )


def checked_handlers(cls: str, functions: Mapping[str, FunctionType]) -> dict[str, str]:
    """Return the failure handlers of the class named `cls`, by workflow.

    Raises `InvalidClass`.
    """
    named = {name: failure_handler(function) for name, function in functions.items()}
    handlers = {workflow: handler for workflow, handler in named.items() if handler}
    for workflow, handler in handlers.items():
        subject = f"{cls}.{workflow} has on_failure={handler!r}"
        if handler not in functions:
            raise InvalidClass(f"{subject}, but the methods of {cls} are {', '.join(functions)}")
        if is_query(functions[handler]):
            raise InvalidClass(f"{subject}, which is a query and cannot receive messages")
        try:
            signature_of(functions[handler]).bind("self", "run", "error")
        except TypeError:
            raise InvalidClass(
                f"{subject}, which must take the run and its error: def {handler}(self, run, error)"
            ) from None
        if _is_in_cycle(handlers, workflow):
            raise InvalidClass(
                f"{subject}, which leads back to {workflow}, so each failure could cause another. "
                "Remove on_failure from the last handler"
            )
    return handlers


def _is_in_cycle(handlers: Mapping[str, str], workflow: str) -> bool:
    method = workflow
    for _ in handlers:
        method = handlers.get(method, "")
        if method == workflow:
            return True
    return False
