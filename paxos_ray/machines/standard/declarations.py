"""Looks up what a method declares, given the name that an operation uses for it.

Handles' methods are pickled by value, also into stored state and for other releases. They must
therefore not keep any of this in their attributes.
"""

from collections.abc import Sequence
from functools import lru_cache
from importlib import import_module
from typing import Any, NamedTuple

from paxos_ray.machines.operations import kind_in_name, unqualified
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import Standard, imported_kinds
from paxos_ray.machines.standard.method_spec import MethodSpec
from paxos_ray.machines.standard.roles import Action, Arguments, Role


class Declaration(NamedTuple):
    """A method's role. Only the methods of standard objects have a `machine` and a `spec`."""

    role: Role
    machine: type[Standard] | None = None
    spec: MethodSpec | None = None

    def named(self, arguments: Sequence[Any]) -> Arguments:
        """Return a call's arguments by parameter name."""
        return {} if self.spec is None else self.spec.named(arguments)

    def holds(self, arguments: Sequence[Any]) -> bool:
        """Return whether a successful call leaves something that belongs to the session."""
        if self.role.holds_if is None:
            return self.role.action is Action.REQUEST
        return self.role.holds_if(self.named(arguments))


@lru_cache(maxsize=4_096)
def declaration_of(method: str) -> Declaration:
    """Return the declaration of an operation's method.

    The methods of counters and replicated classes count as writes. Queries and the methods of the
    island's own machines have no role, and need no special treatment.
    """
    if (kind := kind_in_name(method)) is None:
        return Declaration(roles.WRITE)
    machine = imported_kinds.get(kind)  # importing the other kinds would slow down a first call
    if machine is None:
        kinds = import_module("paxos_ray.machines.replica.kinds")  # imports every kind
        machine = next((each for each in kinds.STANDARD if each.kind == kind), None)
    if machine is None or not machine.has_roles:
        return Declaration(roles.MANAGE)
    name = unqualified(method)
    spec = machine.changes.get(name) or machine.queries.get(name)
    return Declaration((spec and spec.role) or roles.MANAGE, machine, spec)
