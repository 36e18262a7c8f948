"""Blocks calls that need a feature level that some citizens do not support yet.

Only levels above `OLDEST_SERVED` need this check, because a client never uses an island below that
level. See `Client._check_level`.
"""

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
"""How long to wait for the island to report its feature level, in seconds."""

MAX_LOOP_BLOCK_S = 0.05
"""How long to block an event loop for a response that is almost always immediate, in seconds."""

_RETRY_DELAY_S = 0.02


def require(
    client: Client, level: int, limit_s: float | None = None, *, is_brief: bool = False
) -> None:
    """Check that the island supports the given feature level.

    Contacts the island only if its level is not known to be high enough, which is the case on first
    use and while some citizens run an older release.

    Args:
        client: The island's client.
        level: The required feature level.
        limit_s: Maximum time to wait, in seconds. Raised to `MAX_LOOP_BLOCK_S` if it is lower.
        is_brief: Whether the call being checked returns without waiting for its result. If so, a
            thread that runs an event loop never waits longer than `MAX_LOOP_BLOCK_S`.

    Raises:
        UpgradeNeeded: The island's level is too low.
        TimedOut: The island did not respond in time.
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
        hint = (
            ". In a coroutine, `await method.submit(…)` waits for this check" if is_in_loop else ""
        )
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
    """Wait until the island reaches the level `OLDEST_SERVED`.

    If an old release stored the island, the coordinator raises the level only once all citizens are
    running. Raises `UpgradeNeeded` if they are too old, or `TimedOut` once `deadline` has passed.
    """
    while True:
        try:
            return require(client, OLDEST_SERVED)
        except TimedOut as error:
            if deadline.expired:
                raise TimedOut(
                    f"island {client.island!r} did not become ready in time. If it was stored by "
                    "an old release, it must first raise its feature level, which requires all "
                    "its citizens, and free disk space on a majority of them"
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
                except Exception as error:  # noqa: BLE001 - the coordinator may be restarting
                    last_error = error
                    await asyncio.sleep(_RETRY_DELAY_S)
    except TimeoutError:
        raise TimedOut(
            f"island {client.island!r} did not report in time whether it supports this call: "
            f"{last_error}"
        ) from None
    if client.level < level:
        raise UpgradeNeeded(
            f"this call needs a newer paxos_ray than some citizens of island {client.island!r} "
            "run: install it on every node, then renew the island. If the island keeps its feature "
            "level, run `paxos-ray raise-level`"
        )
