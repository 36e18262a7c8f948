"""Ends the session of a Ray task or actor as soon as its process has exited.

A worker tells its relay which session it has, over its line. When that line closes, the relay
checks on the worker's node whether the process is gone. The closed line proves nothing by itself,
but it means that nothing has to poll. Whenever the check fails or the relay restarts, the session
simply expires.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.coordinator.relaying.leader_queue import ResultCallback, ResultSink
from paxos_ray.core.position import Position
from paxos_ray.lines.server import ServedLine
from paxos_ray.machines import encode_close
from paxos_ray.retry import Deadline, spawn
from paxos_ray.transport.process_exits import ProcessTree, await_exits
from paxos_ray.transport.ray_calls import as_remote, call_ray
from paxos_ray.wire import messages

log = logging.getLogger("paxos_ray")

WATCH_S = 3.0
"""How long after its line has closed a process is checked again."""

TASK_TIMEOUT_S = 30.0
"""The timeout for a check on another node, which may have to start a worker or may be lost."""


class _Client(NamedTuple):
    session: Position
    tree: ProcessTree


class DeadClients:
    """Watches the workers that have a line to this relay. For `submit`, see `Router.submit`."""

    def __init__(self, submit: Callable[[str, bytes, ResultSink], None]) -> None:
        self._submit = submit
        self._suspects: dict[str, dict[_Client, Deadline]] = {}  # by node

    def watch(self, line: ServedLine, session: tuple[int, int] | None, tree: Any) -> None:
        """Record the current session of the worker at the other end of `line`."""
        line.on_close = None
        if session is not None:
            client = _Client(Position(*session), ProcessTree._make(tree))
            line.on_close = partial(self._suspect, client)

    def _suspect(self, client: _Client) -> None:
        node = client.tree.node
        if node not in self._suspects:
            self._suspects[node] = {}
            spawn(self._check_node(node))
        self._suspects[node][client] = Deadline(WATCH_S)

    async def _check_node(self, node: str) -> None:
        """Check a node's suspects in batches, so that a lost job costs only a few tasks."""
        suspects = self._suspects[node]
        while suspects:
            batch = list(suspects)
            overdue = {deadline for deadline in suspects.values() if deadline.expired}
            try:
                exits = await _await_exits_on(node, [tuple(client.tree) for client in batch])
            except Exception as error:  # noqa: BLE001 - the sessions expire instead
                log.debug("cannot check the processes on node %s: %r", node, error)
                exits = [False] * len(batch)
                overdue = {suspects[client] for client in batch}
            for client, has_exited in zip(batch, exits, strict=True):
                if has_exited:
                    self._end(client.session)
                if has_exited or suspects[client] in overdue:
                    del suspects[client]
        del self._suspects[node]

    def _end(self, session: Position) -> None:
        with contextlib.suppress(Exception):  # the relay is overloaded or about to restart
            self._submit(messages.WRITE, encode_close(session), ResultCallback(lambda *_: None))


async def _await_exits_on(node: str, trees: list[tuple[Any, ...]]) -> list[bool]:
    if node == call_ray(ray.get_runtime_context).get_node_id():
        return await asyncio.to_thread(await_exits, trees)
    return await _await_exits_in_task(node, trees)


async def _await_exits_in_task(node: str, trees: list[tuple[Any, ...]]) -> list[bool]:
    on_node = NodeAffinitySchedulingStrategy(node, soft=False)
    task = as_remote(await_exits).options(num_cpus=0, max_retries=0, scheduling_strategy=on_node)
    reference = await asyncio.to_thread(call_ray, task.remote, trees)  # it may need Ray's head node
    try:
        async with asyncio.timeout(TASK_TIMEOUT_S):
            exits: list[bool] = await reference
    except TimeoutError:
        call_ray(ray.cancel, reference)
        raise
    return exits
