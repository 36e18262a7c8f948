"""Handles of Ray's own actors in states, arguments and deployments.

Ray can load a handle only on the cluster that has made it. On any other, a `LostHandle` takes its
place, so that the durable actor can still be loaded and migrated.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any, Final

from paxos_ray.durable.deployment_fields import Code
from paxos_ray.machines.errors import HandleLost, format_error
from paxos_ray.machines.pickling.by_value import Key

HANDLE_LOADER: Final[Key] = ("ray._private.serialization", "_actor_handle_deserializer")
"""The function that the pickle of a handle calls."""

HANDLE_ADVICE: Final = (
    "Such a handle works only as long as its actor and its cluster. Create the actor, or find it "
    "with ray.get_actor, in a method that is marked with @paxos_ray.transient"
)


def is_ray_handle(cls: type) -> bool:
    """Whether this is Ray's class of actor handles."""
    return cls.__name__ == "ActorHandle" and cls.__module__.startswith("ray.")


def has_other_handles(stored: Code, code: Code) -> bool:
    """Whether two descriptions with the same fingerprint refer to different actors."""
    if "ray_actors" in stored:
        return stored["ray_actors"] != code["ray_actors"]
    return any(id not in stored["code"] + stored["arguments"] for id in code["ray_actors"])


def load_handle(*arguments: Any) -> Any:
    """In place of `HANDLE_LOADER`."""
    try:
        return _loader()(*arguments)
    except Exception:  # noqa: BLE001 - Ray raises whatever its lookup of the class runs into
        return LostHandle(arguments)


class LostHandle:
    """A handle that could not be loaded. Each use tries again, and raises `HandleLost` if that
    fails. It is pickled as the handle was."""

    __slots__ = ("__arguments",)

    def __init__(self, arguments: tuple[Any, ...]) -> None:
        self.__arguments = arguments

    def __repr__(self) -> str:
        return "<a lost handle of a Ray actor>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _loader(), self.__arguments

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") and not name.startswith("__ray_"):
            raise AttributeError(name)
        try:
            handle = _loader()(*self.__arguments)
        except Exception as error:  # noqa: BLE001 - as in `load_handle`
            raise HandleLost(
                f"this handle of a Ray actor cannot be loaded ({format_error(error)}), probably "
                f"because it is from an earlier cluster. {HANDLE_ADVICE}"
            ) from None
        return getattr(handle, name)


def _loader() -> Any:
    module, name = HANDLE_LOADER
    return getattr(import_module(module), name)
