"""Special cases for processes that connect through Ray Client, with `ray.init("ray://…")`.

Such a process is not part of the cluster. A server in the cluster makes Ray calls on its behalf, so
each call costs a round trip, and Ray's private functions do not work.
"""

import asyncio
import contextlib
from concurrent.futures import Future, InvalidStateError
from typing import Any

from paxos_ray.transport.ray_internals import has_default_ray_client, has_ray_client
from paxos_ray.wire.errors import RayNotInitialised


def is_connected() -> bool:
    """Return whether this process is connected through Ray Client."""
    return has_ray_client()


def unsupported() -> RayNotInitialised | None:
    """Return an error if this thread has a connection that the package's threads cannot use."""
    if has_default_ray_client() or not is_connected():
        return None
    return RayNotInitialised(
        "a connection with allow_multiple=True belongs to one thread, but islands are called from "
        'several: connect with ray.init("ray://…") without that option'
    )


def cancellable(reference: Any) -> Any:
    """Return an awaitable for an ObjectRef's value that is safe to cancel.

    If Ray Client's own awaitable is cancelled, for example by a timeout, it logs a traceback when
    the value arrives and never frees the value.
    """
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
