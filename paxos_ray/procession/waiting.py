"""Futures for async consumers that are waiting on a queue."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio

type Future = asyncio.Future[None]


def new_future() -> Future:
    """Create a future on the running event loop."""
    from asyncio import get_running_loop  # programs without `async` do not import asyncio

    return get_running_loop().create_future()


def wake(future: Future) -> None:
    """Complete a future on its own event loop. Safe to call from any thread."""
    from asyncio import get_running_loop

    loop = future.get_loop()
    try:
        in_own_loop = get_running_loop() is loop
    except RuntimeError:
        in_own_loop = False
    if in_own_loop:
        _finish(future)
    elif not loop.is_closed():
        loop.call_soon_threadsafe(_finish, future)


def _finish(future: Future) -> None:
    if not future.done():
        future.set_result(None)
