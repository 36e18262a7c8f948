"""Renews the lease of a holder that passed `keep_alive=True`. See `LeasedObject.keep_alive`.

The renewals bypass flow control and go ahead of the process's unsent writes, which a backlog would
otherwise delay. They continue until a release is answered, because it waits behind those writes.
"""

import asyncio
from contextvars import Context
from typing import Any, Final

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import weigh
from paxos_ray.client.response import Response
from paxos_ray.handles.background import await_answer
from paxos_ray.handles.grants import SESSION_ENDED, UNEXPLAINED, Grant, GrantCall, GrantId
from paxos_ray.handles.steps import Steps, ask
from paxos_ray.machines.errors import MachineError, NotHeld
from paxos_ray.machines.operations import qualified
from paxos_ray.machines.standard.leases import LeasedObject
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import OutcomeUnknown, PaxosError

RENEW_AFTER: Final = 0.1
"""When to renew, as a fraction of the lease. The rest is what an outage may take."""


def keep_alive(handle: Any, id: GrantId, lease_ms: int) -> Steps[Grant]:
    """Start renewing a grant, and return its record. Raises `NotHeld` if it is already lost."""
    client = handle.client
    if (session := client.session) is not None:
        lease_ms = min(lease_ms, round(1_000 * session.lifetime_s))
        try:
            yield from ask(handle._keep_alive, id.number, lease_ms)  # noqa: SLF001 - for handles
            if not client.link.has_real_time:  # a test can skip any time between two renewals
                yield from ask(handle.renew, id.number, None)
        except OutcomeUnknown:
            pass  # the session has ended, which is handled below
        except NotHeld:
            raise NotHeld(
                f"{handle!r}: {id.number} was granted, but was revoked or expired before its first "
                f"renewal. Is a lease of {lease_ms:,} ms too short?"
            ) from None
    grant = Grant.find(client, id)
    if grant is None:
        raise NotHeld(f"{handle!r}: {id.number} was granted, but {SESSION_ENDED}")
    grant.is_kept_alive = True

    def start() -> None:
        grant.renewing = spawn(_keep_renewing(grant, lease_ms))

    if client.link.has_real_time:
        shared_loop().call_soon_threadsafe(start, context=Context())
    return grant


async def _keep_renewing(grant: Grant, lease_ms: int) -> None:
    """Renew until the grant is released or its loss is confirmed, however long an outage takes."""
    kind, name, number = grant.id
    operation = name, qualified(kind, LeasedObject.keep_alive.__name__), (number, lease_ms)
    interval_s = RENEW_AFTER * lease_ms / 1_000
    await asyncio.sleep(interval_s)
    while grant.is_tracked:
        response: Response[Any] = Response(weigh(operation))
        call = GrantCall(grant.client, operation)
        if not grant.client.submit_first(operation, response):
            return
        call.follow(response)
        try:
            await await_answer(response)
        except MachineError:  # the name may now belong to another kind of object
            if not grant.is_releasing:
                grant.lose(UNEXPLAINED)
        except PaxosError:
            pass  # if the session has ended, the grant knows
        else:
            grant.note_survival()
        await asyncio.sleep(interval_s)
