"""Values that only newer citizens understand are not sent before all citizens do."""

from __future__ import annotations

import asyncio

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.response import Response
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.wire.errors import TimedOut, UpgradeNeeded
from paxos_ray.wire.messages import ClientAnswer

_NEEDED_FOR = {
    2: "a date, time, timedelta, decimal or UUID as a value",
    4: "upgrading an object",
    5: "this method",
    6: "a large map",
}
"""What needs each feature level, for errors."""

LIMIT_S = 10.0
"""How long the island may take to say its feature level, in seconds."""

MAX_LOOP_BLOCK_S = 0.05
"""How long an event loop may be blocked for an answer that nearly always comes at once, in
seconds."""

_AGAIN_S = 0.02


def require(client: Client, level: int, limit_s: float | None = None) -> None:
    """Check that the island has the feature level `level`.

    Asks the island only if its level is not known to be high enough: the first time, and while some
    citizens run an older release. Waits at most `limit_s` seconds, or `MAX_LOOP_BLOCK_S` if that is
    more; a thread that runs an event loop waits no longer than that in any case. Raises
    `UpgradeNeeded`, and `TimedOut` if the island does not answer in time.
    """
    if client.level >= level:
        return
    refuse_nested_call(client.island)
    most = None if limit_s is None else max(limit_s, MAX_LOOP_BLOCK_S)
    checked = asyncio.run_coroutine_threadsafe(_ask(client, level), shared_loop())
    try:
        checked.result(MAX_LOOP_BLOCK_S if in_event_loop() else most)
    except TimeoutError as late:
        if isinstance(late, TimedOut):
            raise
        hint = (
            ". In a coroutine, `await method.submit(…)` waits for that" if in_event_loop() else ""
        )
        raise TimedOut(
            f"it is not known yet whether all citizens support {_needed_for(level)}; the call was "
            f"not made{hint}"
        ) from None


async def require_async(client: Client, level: int) -> None:
    """Async version of `require`."""
    if client.level < level:
        refuse_nested_call(client.island)
        asked = asyncio.run_coroutine_threadsafe(_ask(client, level), shared_loop())
        await asyncio.wrap_future(asked)


async def _ask(client: Client, level: int) -> None:
    what = _needed_for(level)
    answer: ClientAnswer | None = None
    why: Exception = TimedOut("no answer")
    try:
        async with asyncio.timeout(LIMIT_S):
            while answer is None:
                await in_thread(client.check)  # raises the error that the client was closed with
                heard: Response[ClientAnswer] = Response()
                client.locate(heard.set_result, heard.set_error)
                try:
                    answer = await heard
                except Exception as error:  # noqa: BLE001 - its coordinator may be restarting
                    why = error
                    await asyncio.sleep(_AGAIN_S)
    except TimeoutError:
        raise TimedOut(
            f"island {client.island!r} did not say in time whether it supports {what}: {why}"
        ) from None
    if client.level < level:
        raise UpgradeNeeded(
            f"{what} needs a newer paxos_ray than some citizens of island {client.island!r} run: "
            "install it on every node, then renew the island"
        )


def _needed_for(level: int) -> str:
    return _NEEDED_FOR.get(level, "this call")
