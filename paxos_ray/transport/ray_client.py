"""Special cases for a process that is connected by Ray Client, with `ray.init("ray://…")`.

Such a process is not part of the cluster. A server there makes its calls of Ray, so each costs a
round trip, and Ray's private functions do not work.
"""

from __future__ import annotations

import asyncio
import contextlib
from concurrent.futures import Future, InvalidStateError
from typing import Any

from paxos_ray.transport.ray_internals import has_default_ray_client, has_ray_client
from paxos_ray.wire.errors import RayNotInitialised


def is_connected() -> bool:
    """Whether this process is connected by Ray Client."""
    return has_ray_client()


def unsupported() -> RayNotInitialised | None:
    """The error to raise if this thread has a connection that the package's threads cannot use."""
    if has_default_ray_client() or not is_connected():
        return None
    return RayNotInitialised(
        "a connection with allow_multiple=True belongs to one thread, but islands are called from "
        'several: connect with ray.init("ray://…") without that option'
    )


def cancellable(reference: Any) -> Any:
    """An awaitable for the value of an ObjectRef. If Ray Client's own is cancelled, as by a time
    limit, it logs a traceback when the value arrives, and never frees it."""
    if not is_connected():
        return reference
    copy: Future[Any] = Future()

    def forward(done: Future[Any]) -> None:
        error = done.exception()
        with contextlib.suppress(InvalidStateError):
            if error is None:
                copy.set_result(done.result())
            else:
                copy.set_exception(error)

    reference.future().add_done_callback(forward)
    return asyncio.wrap_future(copy)
