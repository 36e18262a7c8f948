"""`Actors.create`, which constructs an actor with its own arguments.

A creation is a call or message to a pseudo-method (`CREATIONS`), so it has the same ordering,
idempotency keys and retries as any other. The host checks whether the actor exists.

Journals and pickles refer to these classes, so they must keep their names.
"""

from copy import copy
from typing import Any, Self, Unpack

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.durable.handles import ActorHandle, ActorMethod
from paxos_ray.handles.call_options import CallOptions, with_keywords
from paxos_ray.handles.identified import Identified
from paxos_ray.handles.sending import Send
from paxos_ray.machines.actors.schema.keys import ActorKey, encode_key
from paxos_ray.machines.actors.schema.rows import CREATE, GET_OR_CREATE
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.checks import flag


class Create[T](Identified):
    """Creates the actors of one group. See `Actors.create`."""

    __name__ = "create"  # the name of a step that calls this

    def __init__(self, client: Client, group: str) -> None:
        self._client = client
        self._group = group
        self._options: tuple[CallOptions, ...] = ()

    def __repr__(self) -> str:
        return f"create of {self._group!r}"

    def _identifiers(self) -> tuple[object, ...]:
        return (self._group,)

    def _given_options(self) -> tuple[object, ...]:
        return self._options

    @with_keywords(CallOptions)
    def options(self, **options: Unpack[CallOptions]) -> Self:
        """Return a copy with options such as `idempotency_key`. See `Method.options`."""
        changed = copy(self)
        changed._options += (options,)  # noqa: SLF001 - same class
        changed._method_for(0, False)  # noqa: SLF001 - it validates the options
        return changed

    def __call__(
        self, key: ActorKey, /, *args: Any, get_if_exists: bool = False, **kwargs: Any
    ) -> ActorHandle[T]:
        """Create an actor and return its handle. See `Actors.create`."""
        handle: ActorHandle[T] = self._method_for(key, get_if_exists)(*args, **kwargs)
        return handle

    def remote(
        self, key: ActorKey, /, *args: Any, get_if_exists: bool = False, **kwargs: Any
    ) -> Response[ActorHandle[T]]:
        """Create an actor without waiting. The response resolves to its handle."""
        return self._method_for(key, get_if_exists).remote(*args, **kwargs)

    async def submit(
        self, key: ActorKey, /, *args: Any, get_if_exists: bool = False, **kwargs: Any
    ) -> Response[ActorHandle[T]]:
        """Async version of `remote`: waits for capacity, then returns the response."""
        return await self._method_for(key, get_if_exists).submit(*args, **kwargs)

    @property
    def send(self) -> Send:
        """Sends the creation as a message: `tallies.create.send("ann", 2)`. See `Send`."""
        return Send(self._send_message)

    def _send_message(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Response[Any]:
        if not args:
            raise InvalidArguments("create.send takes the actor's key as its first argument")
        method = self._method_for(args[0], kwargs.pop("get_if_exists", False))
        return method.send.remote(*args[1:], **kwargs)

    def _method_for(self, key: ActorKey, get_if_exists: bool) -> _Constructor:
        name = GET_OR_CREATE if flag("get_if_exists", get_if_exists) else CREATE
        method = _Constructor(self._client, self._group, encode_key(key), name)
        for options in self._options:
            method = method.options(**options)
        return method


class _Constructor(ActorMethod):
    """The pseudo-method that creates one actor."""

    __slots__ = ()

    @property
    def _is_query(self) -> bool:
        return False

    def _has_parameter(self, argument: str) -> bool:
        # Earlier releases did not describe the constructor, which then receives every argument.
        return argument in self._description_field("parameters").get(CREATE, (argument,))

    def _add(self, operation: Operation, payload: bytes, response: Response[Any]) -> Response[Any]:
        handle: ActorHandle[Any] = ActorHandle(self._client, self._object, self._actor)
        return super()._add(operation, payload, _CreationResponse(handle, response.weight))


class _CreationResponse(Response[ActorHandle[Any]]):
    """A response that resolves to the actor's handle, which the host does not send."""

    __slots__ = ("_handle",)

    def __init__(self, handle: ActorHandle[Any], weight: int) -> None:
        super().__init__(weight)
        self._handle = handle

    def set_result(self, value: object) -> None:
        super().set_result(self._handle)
