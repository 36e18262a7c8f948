"""A host's handlers for the requests that `wire.requests` defines."""

import asyncio

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.runtime.service import HostService
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.requests import Handlers, ReportActivity, ReportWaits


def host_handlers(service: HostService) -> Handlers:
    """Return the handlers for a host on Ray or in a thread. They work in any event loop."""

    async def report_waits(request: ReportWaits) -> Fields:
        if request.stopped_in:
            return service.stopped_waits(request.key, request.stopped_in).plain()
        waits = service.fresh_waits(request.key, request.is_complete)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(waits, shared_loop()))

    return Handlers(
        ReportActivity.handler(lambda request: service.activity(request.key)),
        ReportWaits.handler(report_waits),
    )
