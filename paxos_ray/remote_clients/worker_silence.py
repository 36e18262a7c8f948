"""Notices that an embedded island's worker is frozen although its socket is still open.

The line is never closed for this. That would end the sessions of a folder's client, and a worker
that is merely busy would have to accept every connection and call again.
"""

import asyncio
import pickle
from collections.abc import Callable
from typing import Final

from paxos_ray.client.event_loop import set_outcome
from paxos_ray.embedding.command_calls import CALL, Request
from paxos_ray.lines.line import Line
from paxos_ray.wire import calls

CHECK_INTERVAL_S: Final = 0.5

UNRESPONSIVE_S: Final = 2.0
"""How long a worker can be silent before it counts as unreachable."""

_PROBE: Final = pickle.dumps(tuple(Request.of(calls.adopt())))  # a no-op in every release


async def follow_silence(line: Line, report: Callable[[float], None], probes_idle: bool) -> None:
    """Periodically report for how many seconds the worker has been silent, until `line` closes.

    Other calls may be slow, so only silence after a probe counts. Checks are counted instead of
    timed, so that a pause of this process counts only once.
    """
    probe: asyncio.Future[None] | None = None
    silent_s = 0.0
    while not (await asyncio.wait([line.closed], timeout=CHECK_INTERVAL_S))[0]:
        is_silent = line.silent_s >= CHECK_INTERVAL_S / 2
        if probe is not None and not probe.done():
            silent_s = silent_s + CHECK_INTERVAL_S if is_silent else 0.0
        else:
            silent_s = 0.0
            if is_silent or probes_idle:
                probe = _send_probe(line)
        report(silent_s)


def _send_probe(line: Line) -> asyncio.Future[None]:
    answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    line.call(CALL, _PROBE, lambda *_: set_outcome(answered, None, None))
    return answered


def unresponsive_message(name: str, pid: int) -> str:
    """Explain that the worker of the island with this name is silent."""
    return (
        f"the worker of island {name!r} is not responding: check whether process {pid} is "
        "suspended or overloaded"
    )
