"""Support for Ray actor handles in state, arguments and deployments.

A handle works only on the cluster that created it. On any other cluster, either Ray fails to load
it or its calls hang forever. A `LostHandle` replaces it there, so that the durable actor can still
be loaded and migrated.
"""

import time
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

from paxos_ray.client.home import home_client
from paxos_ray.client.interfaces import Hosts
from paxos_ray.durable.data.deployment_fields import Code
from paxos_ray.machines.errors import HandleLost
from paxos_ray.machines.user_code.applications import Key
from paxos_ray.retry import Deadline
from paxos_ray.wire.ray_versions import uses_private_ray

HANDLE_LOADER: Final[Key] = ("ray._private.serialization", "_actor_handle_deserializer")
"""The function that is called to unpickle a handle."""

OWN_HANDLE_ADVICE: Final = (
    "ray.get_runtime_context().current_actor is the host's Ray actor, if any. A durable actor's "
    "own handle is context().actors[context().key]. To call itself later, it uses `method.send`"
)

HANDLE_ADVICE: Final = (
    "Such a handle works only as long as its actor and its cluster. Create the actor, or find it "
    "with ray.get_actor, in a method that is marked with @paxos_ray.transient. That method runs "
    "again after a reload, so make a child that has state a durable actor instead"
)

RESULT_WARNING: Final = (
    "a step returned a handle to a Ray actor that is not detached. Such an actor dies with the "
    "process that created it, such as the step's host, and a replay then gets a dead handle. "
    'Create it with options(name=..., namespace=..., lifetime="detached", get_if_exists=True), '
    "and stop it with step(ray.kill, handle). Or create and use it within one step"
)

_REGISTRATION_S: Final = 1.0  # Ray registers a new actor in the background


def is_ray_handle(cls: type) -> bool:
    """Return whether `cls` is Ray's actor handle class."""
    return cls.__name__ == "ActorHandle" and cls.__module__.startswith("ray.")


def has_other_handles(stored: Code, code: Code) -> bool:
    """Return whether two descriptions with the same fingerprint refer to different actors."""
    if "ray_actors" in stored:
        return stored["ray_actors"] != code["ray_actors"]
    # Releases before 0.8 did not record the IDs, but the pickled handles contain them.
    return any(id not in stored["code"] + stored["arguments"] for id in code["ray_actors"])


def load_handle(*arguments: Any) -> Any:
    """Load a Ray actor handle. This replaces `HANDLE_LOADER`."""
    handle = _known_handle(arguments, home_client().link.hosts)
    return LostHandle(arguments) if handle is None else handle


class LostHandle:
    """A handle that could not be loaded.

    Each use tries to load it again and raises `HandleLost` on failure. It pickles as the original
    handle.
    """

    __slots__ = ("__arguments", "__hosts")

    def __init__(self, arguments: tuple[Any, ...]) -> None:
        self.__hosts = home_client().link.hosts
        self.__arguments = arguments

    def __repr__(self) -> str:
        return "<a lost handle of a Ray actor>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _loader(), self.__arguments

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") and not name.startswith("__ray_"):
            raise AttributeError(name)
        deadline = Deadline(_REGISTRATION_S)
        while (handle := _known_handle(self.__arguments, self.__hosts)) is None:
            if deadline.expired:
                raise HandleLost(f"this cluster does not know the Ray actor. {HANDLE_ADVICE}")
            time.sleep(_REGISTRATION_S / 10)
        return getattr(handle, name)


def _known_handle(arguments: tuple[Any, ...], hosts: Hosts) -> Any:
    """Return the handle, or None if this cluster does not know its actor."""
    load = _loader()
    with suppress(Exception):  # Ray propagates any error from looking up the class
        handle = load(*arguments)
        if hosts.knows_actor(handle):
            return handle
    return None


@uses_private_ray("load the stored handle of a Ray actor")
def _loader() -> Any:
    module, name = HANDLE_LOADER
    return getattr(import_module(module), name)
