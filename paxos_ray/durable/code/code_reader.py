"""Reads durable actor code to compute its digests."""

import inspect
import random
from collections.abc import Mapping
from typing import Any, Final

from paxos_ray.durable.code.local_values import local_name
from paxos_ray.durable.code.ray_handles import is_ray_handle
from paxos_ray.handles.objects import Handle
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.digests.fingerprint import CodeReader
from paxos_ray.machines.user_code.digests.structural_digest import cell_content, examine_class
from paxos_ray.machines.user_code.reductions.process_values import reduce_fresh
from paxos_ray.wire.ray_versions import uses_private_ray

RAY_OPTIONS: Final = (
    "num_cpus",
    "num_gpus",
    "memory",
    "resources",
    "accelerator_type",
    "label_selector",
    "runtime_env",
    "scheduling_strategy",
)
"""The Ray options that users can set for hosts."""


def unwrap(cls: Any) -> tuple[type, dict[str, Any]]:
    """Return the plain class and its `@ray.remote` options. Raises `InvalidClass`."""
    options: Mapping[str, Any] = {}
    if not isinstance(cls, type) and hasattr(cls, "__ray_actor_class__"):
        options = getattr(cls, "_default_options", {})
        cls = cls.__ray_actor_class__
    if not isinstance(cls, type):
        raise InvalidClass(f"durable actors need a class, not {cls!r}")
    return cls, {name: options[name] for name in RAY_OPTIONS if options.get(name) is not None}


def remote_name(function: Any) -> str:
    """Return the name of the Ray task or actor method behind a `remote`, or ""."""
    module = getattr(function, "__globals__", {}).get("__name__", "")
    if module not in ("ray.remote_function", "ray.actor"):
        return ""
    attributes = _remote_attributes(function)
    name = attributes.get("_method_name") or attributes.get("_function_name", "")
    return str(name).rpartition(".")[2]


def remote_function(function: Any) -> Any:
    """Return the user function behind a Ray task's `remote`."""
    return inspect.unwrap(_function_in(_remote_attributes(function)))


@uses_private_ray("read the code of a remote function")
def _function_in(attributes: Mapping[str, Any]) -> Any:
    if (function := attributes.get("_function")) is None:
        raise AttributeError("it has no attribute '_function'")
    return function


@uses_private_ray("deploy the handle of a Ray actor")
def _id_of_actor(handle: Any) -> bytes:
    return bytes(getattr(handle, "_actor_id").binary())  # noqa: B009 - private in Ray


def remote_actor_class(function: Any) -> str:
    """Return the class name behind a Ray actor method's `remote`, or ""."""
    handle = _remote_attributes(function).get("_actor")
    descriptor = getattr(handle, "__dict__", {}).get("_ray_actor_creation_function_descriptor")
    return str(getattr(descriptor, "class_name", "")).rpartition(".")[2]


def _remote_attributes(function: Any) -> Mapping[str, Any]:
    """Return the attributes of the Ray task or method object that owns a `remote`."""
    owner = getattr(function, "__self__", None)  # after `options`, this wraps the real owner
    wrapped = (
        *getattr(owner, "__dict__", {}).values(),
        *map(cell_content, function.__closure__ or ()),
    )
    for candidate in (owner, *wrapped):
        attributes = getattr(candidate, "__dict__", {})
        if attributes.get("_method_name") or attributes.get("_function_name"):
            return attributes
    return {}


def digest_of(value: Any, deep_classes: bool = True) -> str:
    """Return a digest of code that is stable across runs of a program.

    If `deep_classes` is false, classes contribute only their names.
    """
    reader = ActorCodeReader()
    reader.deep_classes = deep_classes
    digest, _ = examine_class(value, reader)
    return digest


class ActorCodeReader(CodeReader):
    """Reads actor code, which uses objects whose internal state varies between runs."""

    deep_classes = True
    ray_actors: tuple[bytes, ...] = ()
    """The actor IDs of the Ray handles read so far."""

    def _lenient(self, value: Any) -> bytes:
        kind = type(value)
        if isinstance(value, Handle):
            return self.of(("handle", value.__reduce__()[1][1]))
        if (local := local_name(value)) is not None:
            return self.of(("variable", local[1]))  # its module may be `__main__` only this time
        if isinstance(value, random.Random) or reduce_fresh(value):
            return self.of("random")
        if is_ray_handle(kind):
            self.ray_actors += (_id_of_actor(value),)
        is_from_ray = kind.__module__.startswith("ray.")
        if is_from_ray and kind.__name__ in ("RemoteFunction", "ActorHandle"):
            function = None if is_ray_handle(kind) else _function_in(vars(value))
            return self.of((function, vars(value).get("_default_options")))
        if hasattr(kind, "__ray_actor_class__"):
            return self.of(unwrap(value))
        return super()._lenient(value)

    def _state(self, state: Any) -> bytes:
        if type(state) is dict:  # Ray adds `__signature__` to the functions it calls
            state = {name: value for name, value in state.items() if name != "__signature__"}
        return super()._state(state)

    def _class(self, cls: type) -> bytes:
        return super()._class(cls) if self.deep_classes else self.of(cls.__qualname__)
