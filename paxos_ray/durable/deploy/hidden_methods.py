"""Rejects a method that callers could not reach, because its handle has a member of that name."""

from collections.abc import Container

from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.handles import ActorHandle
from paxos_ray.machines.errors import InvalidClass


def refuse_hidden_methods(cls: type, deployed: Container[str]) -> None:
    """Raise `InvalidClass` if the handle hides a public method that is not already `deployed`.

    A deployed one may have messages, timers and open runs, which a new name would strand.
    """
    for name in functions_of(cls):
        if name[0] != "_" and name in dir(ActorHandle) and name not in deployed:
            raise InvalidClass(
                f"{cls.__qualname__}.{name} cannot be called as `actor.{name}(…)`, because actor "
                f"handles have their own `{name}`. Rename the method"
            )
