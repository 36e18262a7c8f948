"""Holds back calls that need a newer feature level than all citizens have.

Only levels above `OLDEST_SERVED` need that: a client uses no island below it, see `level_gate`."""

from __future__ import annotations

import asyncio

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.program_end import result_of, result_of_async
from paxos_ray.client.response import Response
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import TimedOut, UpgradeNeeded
from paxos_ray.wire.messages import ClientAnswer

ANSWER_TIMEOUT_S = 10.0
"""How long the island may take to say its feature level, in seconds."""

MAX_LOOP_BLOCK_S = 0.05
"""How long an event loop may be blocked for an answer that nearly always comes at once, in
seconds."""

_RETRY_DELAY_S = 0.02


def require(
    client: Client, level: int, limit_s: float | None = None, *, is_brief: bool = False
) -> None:
    """Check that the island has the feature level `level`.

    Asks the island only if its level is not known to be high enough: the first time, and while some
    citizens run an older release. Waits at most `limit_s` seconds, or `MAX_LOOP_BLOCK_S` if that is
    more. For a call that `is_brief`, as it does not wait for its result, a thread that runs an
    event loop waits no longer than that in any case. Raises
    `UpgradeNeeded`, and `TimedOut` if the island does not answer in time.
    """
    if client.level >= level:
        return
    refuse_nested_call(client.island)
    wait_s = None if limit_s is None else max(limit_s, MAX_LOOP_BLOCK_S)
    checked = asyncio.run_coroutine_threadsafe(_check_level(client, level), shared_loop())
    is_in_loop = is_brief and in_event_loop()
    try:
        result_of(checked, MAX_LOOP_BLOCK_S if is_in_loop else wait_s)
    except TimeoutError as timeout:
        if isinstance(timeout, TimedOut):
            raise
        hint = ". In a coroutine, `await method.submit(…)` waits for that" if is_in_loop else ""
        raise TimedOut(
            f"it is not known yet whether all citizens support this call; the call was not "
            f"made{hint}"
        ) from None


async def require_async(client: Client, level: int) -> None:
    """Async version of `require`."""
    if client.level < level:
        refuse_nested_call(client.island)
        checked = asyncio.run_coroutine_threadsafe(_check_level(client, level), shared_loop())
        await result_of_async(checked)


def await_served(client: Client, deadline: Deadline) -> None:
    """Wait until the island has the level `OLDEST_SERVED`. If an old release has stored it, its
    coordinator raises the level only when all citizens run. Raises `UpgradeNeeded` if they are too
    old, and `TimedOut` after the `deadline`."""
    while True:
        try:
            return require(client, OLDEST_SERVED)
        except TimedOut as error:
            if deadline.expired:
                raise TimedOut(
                    f"island {client.island!r} did not become ready in time. If an old release has "
                    "stored it, it must first raise its feature level, for which it needs all its "
                    "citizens, and room on the disks of a majority"
                ) from error


async def _check_level(client: Client, level: int) -> None:
    answer: ClientAnswer | None = None
    last_error: Exception = TimedOut("no answer")
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT_S):
            while answer is None:
                await in_thread(client.check)  # raises the error that the client was closed with
                response: Response[ClientAnswer] = Response()
                client.locate(response.set_result, response.set_error)
                try:
                    answer = await response
                except UpgradeNeeded:  # the island's processes are too old for any call
                    raise
                except Exception as error:  # noqa: BLE001 - its coordinator may be restarting
                    last_error = error
                    await asyncio.sleep(_RETRY_DELAY_S)
    except TimeoutError:
        raise TimedOut(
            f"island {client.island!r} did not say in time whether it supports this call: "
            f"{last_error}"
        ) from None
    if client.level < level:
        raise UpgradeNeeded(
            f"this call needs a newer paxos_ray than some citizens of island {client.island!r} "
            "run: install it on every node, then renew the island"
        )
