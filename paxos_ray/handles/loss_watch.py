"""Watches a grant whose holder passed `on_lost`, and runs that callback."""

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError
from contextlib import closing, suppress
from functools import partial
from typing import Any

from paxos_ray.client.encodable import PLACEHOLDER
from paxos_ray.client.event_loop import call_soon
from paxos_ray.handles.background import await_answer, callers_loop, read_now
from paxos_ray.handles.grants import (
    EXPIRED,
    OBJECT_RETIRED,
    REVOKED,
    SESSION_ENDED,
    UNEXPLAINED,
    Grant,
    GrantId,
    Lease,
)
from paxos_ray.handles.steps import Steps, ask
from paxos_ray.handles.watch import follow_events
from paxos_ray.machines.errors import NotHeld, WrongKind
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.retry import spawn
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, OutcomeUnknown, PaxosError

OnLost = Callable[[], object]
"""A function or coroutine function without arguments."""

_REASONS = {"expired": EXPIRED, "released": REVOKED, "ended": SESSION_ENDED}  # by event
_STALE_AFTER = 0.1  # the fraction of a lease that may pass before its holder starts
_RETRY_DELAY_S = 0.5
_PROBE_TIMEOUT_S = 1.0


def check_callback(on_lost: OnLost) -> None:
    """Raise `InvalidArgument` now for a callback that would fail when it is needed."""
    if (on_lost.func if isinstance(on_lost, partial) else on_lost) is sys.exit:
        raise InvalidArgument(
            "on_lost runs in its own thread, where sys.exit cannot stop the program: pass the "
            "`set` of an event that the program checks"
        )
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            signature_of(on_lost).bind()
    except TypeError:
        raise InvalidArgument(
            f"on_lost must be a function that can be called without arguments, not {on_lost!r}"
        ) from None


def known_lease(handle: Any, id: GrantId, lease: Lease, lease_ms: int | None) -> Steps[Lease]:
    """Return a grant's lease, given the one that counts from when the request was sent."""
    if lease.left_s(_STALE_AFTER) < 0:  # only the island knows when during the wait it started
        lease = Lease.starting_now(lease_ms)
        with suppress(OutcomeUnknown):  # the session has ended, so the caller cannot track it
            yield from ask(handle.renew, id.number, lease_ms)
    return lease


def watch_grant(handle: Any, grant: Grant, lease: Lease, on_lost: OnLost) -> None:
    """Arrange for `on_lost` to be called. Raises `NotHeld` if the grant is already lost."""
    id = grant.id
    grant.on_lost = _Callback(on_lost, id).start
    if not grant.is_tracked:  # it ended before there was a callback to call
        grant.on_lost = None
        raise NotHeld(f"{handle!r}: {id.number} was granted, but {UNEXPLAINED}")
    grant.hold(lease)

    def start() -> None:
        grant.watch = spawn(_watch(grant))

    call_soon(start)


async def _watch(grant: Grant) -> None:
    """Report the grant's loss as soon as the island shows it."""
    reason = None
    while reason is None and grant.is_tracked and grant.on_lost and not grant.client.closed:
        try:
            reason = await _await_loss(grant)
        except WrongKind:
            reason = UNEXPLAINED
        except PaxosError:  # if this persists, the holder's own clock takes over
            await asyncio.sleep(_RETRY_DELAY_S)
    if reason in (SESSION_ENDED, UNEXPLAINED):
        # A client learns of its session's end from a write. The callback's would fail otherwise.
        with suppress(PaxosError, TimeoutError):
            async with asyncio.timeout(_PROBE_TIMEOUT_S):
                await (await grant.client.write_async(PLACEHOLDER))
    if reason is not None and not grant.is_releasing:
        grant.lose(reason)
    elif grant.client.closed_by is not None:
        grant.session_ended(grant.client.closed_by)


async def _await_loss(grant: Grant) -> str | None:
    """Wait until the grant ends and return the reason, or None if the client was closed."""
    client, (_, name, number) = grant.client, grant.id
    with closing(follow_events(client, name, frozenset((number, None)))) as events:
        state, _ = await await_answer(read_now(client, grant.id.call("state")))
        if state == "gone":
            return UNEXPLAINED
        while (change := await events.anext()) is not None:
            if change.event == RETIRED:
                return OBJECT_RETIRED
            if change.key == number and change.event[0] in _REASONS:
                return _REASONS[change.event[0]]
    await asyncio.sleep(_RETRY_DELAY_S)  # the watch may end before the client is closed
    return None


class _Callback:
    """Runs `on_lost` in a new thread, where it can block without delaying other holders.

    A coroutine that it returns runs on the holder's event loop, if there is one.
    """

    def __init__(self, on_lost: OnLost, id: GrantId) -> None:
        self._on_lost = on_lost
        self._id = id
        self._loop = callers_loop()

    def start(self) -> None:
        threading.Thread(target=self._run, name=f"on_lost {self._id.name}", daemon=True).start()

    def _call(self) -> object:
        try:
            return self._on_lost()
        except SystemExit:
            log.warning(
                "the on_lost callback of %s %r called sys.exit, which ended only the callback's "
                "thread. To stop the program, set an event that it checks, or call os._exit",
                self._id.kind,
                self._id.name,
            )
            return None
        finally:
            # `Event.set` and `Task.cancel` queue work on the holder's loop, but do not wake it.
            if self._loop is not None:
                with suppress(RuntimeError):  # it is closed
                    self._loop.call_soon_threadsafe(bool)

    def _run(self) -> None:
        try:
            result = self._call()
            if not inspect.iscoroutine(result):
                return
            if self._loop is None or self._loop.is_closed():
                asyncio.run(result)
            else:
                asyncio.run_coroutine_threadsafe(result, self._loop).result()
        except CancelledError:
            pass  # the holder's event loop has finished
        except Exception:
            log.exception("the on_lost callback of %s %r failed", self._id.kind, self._id.name)
