"""Says which object or actor a step's call changes, and how."""

from typing import Final, NamedTuple

from paxos_ray.durable.workflow_contexts.step_numbers import NumberedCall
from paxos_ray.handles.counter import SetValue
from paxos_ray.handles.idempotency import MethodWithKey
from paxos_ray.handles.methods import Method
from paxos_ray.handles.sending import Call
from paxos_ray.machines.operations import unqualified
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.declarations import declaration_of
from paxos_ray.machines.standard.roles import Role


class CallId(NamedTuple):
    """A call's ID, its digest and its number among equal calls."""

    id: str
    digest: str
    numbered: NumberedCall


WITHOUT_KEY: Final = CallId("", "no key", NumberedCall(1))
"""Stands for a call past the limit of keys, which no attempt counts as repeated."""


class CallTarget(NamedTuple):
    """The recipient of a call. `object` is an object or a group, and `actor` an encoded key."""

    island: str
    object: str
    actor: str = ""


class Write(NamedTuple):
    """A call that changes its target. `method` is for messages to the user."""

    target: CallTarget
    method: str
    role: Role
    entry: str | None = None
    """The map key that the call changes, or None if it may change anything."""

    @property
    def name(self) -> str:
        """The target and the method, without an actor's key, which may have to be erased."""
        return f"{self.target.object}.{self.method}"


def write_of(call: Call) -> Write:
    """Describe a call that gets an automatic key or run ID."""
    handle, args, _ = call
    if isinstance(handle, MethodWithKey):
        handle = handle.args[0]._keyed_method(handle.func.__name__)  # noqa: SLF001 - internal API
    island = handle._client.island  # noqa: SLF001 - internal API
    if not isinstance(handle, Method):  # a `Run`, for a signal or a request
        return Write(CallTarget(island, handle.group, handle._actor), "signal", roles.WRITE)  # noqa: SLF001
    name, method = handle._object, handle._method  # noqa: SLF001 - internal API
    role = roles.SET if isinstance(handle, SetValue) else declaration_of(method).role
    target = CallTarget(island, name, getattr(handle, "_actor", ""))
    entry = args[0] if role.is_per_key and args and type(args[0]) is str else None
    return Write(target, unqualified(method), role, entry)
