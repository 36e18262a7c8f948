"""The client that handles in user code use during a check."""

from typing import Any, override

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.read_batches import Consistency
from paxos_ray.client.response import Response
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.machines.actors.calls import Store, wire_name
from paxos_ray.machines.errors import NestedCall
from paxos_ray.machines.operations import Operation


class ReadOnlyClient(Client):
    """Reads through `client` as if the group `name` already had `deployment`.

    Rejects all writes. Also rejects queries to durable actors, because a query can create or
    migrate its actor.
    """

    is_in_host = True

    def __init__(self, client: Client, name: str, deployment: Deployed) -> None:
        self._real = client
        self._description = name, wire_name(Store.deployment)
        self._deployment = deployment
        # These cache the methods of classes. The new class's must not leak into the program.
        self.callers = {}
        self.recipients = {}
        self.refusals = 0
        """The number of calls rejected so far. User code may catch the errors."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    @property
    def flow_control(self) -> FlowControl:  # type: ignore[override]
        """Raise `NestedCall`. Every write and actor call goes through flow control first."""
        self.refusals += 1
        raise NestedCall("a check of runs cannot change an object, or call an actor")

    @override
    def read(
        self,
        query: Operation,
        patience_s: float | None = None,
        consistency: Consistency = "linearizable",
    ) -> Response[Any]:
        if query[:2] != self._description:
            return self._real.read(query, patience_s, consistency)
        response: Response[Any] = Response()
        response.set_result(self._deployment)
        return response

    @override
    async def read_async(
        self,
        query: Operation,
        patience_s: float | None = None,
        consistency: Consistency = "linearizable",
    ) -> Response[Any]:
        return await self._real.read_async(query, patience_s, consistency)
