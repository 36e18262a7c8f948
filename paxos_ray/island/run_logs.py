"""Fetches a run's logs from the nodes it ran on."""

from collections.abc import Generator, Iterator
from typing import Any, NamedTuple, cast

import ray
from ray.exceptions import GetTimeoutError, RayError

from paxos_ray.durable.calling.waiters import Blocking, finish
from paxos_ray.durable.workflows.diagnostics.log_sources import REPLAY_SUFFIX, read_log_sources
from paxos_ray.durable.workflows.diagnostics.log_sources import LogSource as LogSource
from paxos_ray.durable.workflows.diagnostics.log_sources import LogSources as LogSources
from paxos_ray.durable.workflows.processes import EMBEDDED_NODE
from paxos_ray.durable.workflows.run import Run
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.values.reprs import last_exception
from paxos_ray.transport.log_files import LogFiles, LogPage
from paxos_ray.transport.ray_calls import as_remote, call_ray, normal_priority
from paxos_ray.transport.scheduling import pinned_to, reserving


class LogPart(NamedTuple):
    """Log `texts` from a source's "err" or "out" stream. `missing` explains any gap."""

    source: LogSource
    stream: str | None
    texts: list[str]
    missing: str | None = None


def log_sources(run: Run[Any]) -> LogSources:
    """See `read_log_sources`."""
    ask = Blocking(run._client).reader(run.group)  # noqa: SLF001 - same package
    return finish(read_log_sources(ask, encode_key(run.key), run.id))


def read_logs(found: LogSources, with_replays: bool, timeout_s: float) -> Generator[LogPart]:
    """Yield a run's host log records and all detached step output, one source at a time.

    `timeout_s` applies to each response from a node.
    """
    mark = found.mark if with_replays else f"{found.mark}(?!{REPLAY_SUFFIX})"
    nodes: dict[str, _Node] = {}
    try:
        for source in found.sources:
            node_id = source.process.node_id
            if node_id not in nodes:
                nodes[node_id] = _Node(node_id, timeout_s)
            yield from nodes[node_id].read(source, mark if source.step is None else None)
    finally:
        for node in nodes.values():
            node.close()


class _Node:
    """Reads one node's log files."""

    def __init__(self, id: str, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._files: Any = None
        self._failure = _why_unreachable(id)
        if not self._failure:
            options = {**reserving(0), **pinned_to(id), "runtime_env": normal_priority()}
            files = as_remote(LogFiles).options(**options)
            self._files = call_ray(files.remote)

    def read(self, source: LogSource, mark: str | None) -> Iterator[LogPart]:
        """Yield a source's logs. After one failure, the node is not contacted again."""
        if source.process.address == EMBEDDED_NODE:
            yield LogPart(source, None, [], "it had embedded the island, and kept its own logs")
            return
        try:
            if not self._failure:
                yield from self._pages(source, mark)
        except GetTimeoutError:
            self._failure = f"its node has not answered within {self._timeout_s:g} s"
        except RayError as error:
            why = f"its node cannot read its log files: {last_exception(str(error))}"
            self._failure = _why_unreachable(source.process.node_id) or why
        if self._failure:
            yield LogPart(source, None, [], self._failure)

    def close(self) -> None:
        if self._files is not None:
            call_ray(ray.kill, self._files)

    def _pages(self, source: LogSource, mark: str | None) -> Iterator[LogPart]:
        process = source.process
        gaps = set()  # both streams often report the same gap
        for stream in ("out", "err"):
            page = self._ask("first_page", process.worker, process.pid, stream, mark)
            yield LogPart(source, stream, page.texts, None if page.gap in gaps else page.gap)
            gaps.add(page.gap)
            while not page.is_last:
                page = self._ask("next_page")
                yield LogPart(source, stream, page.texts)

    def _ask(self, method: str, *arguments: Any) -> LogPage:
        answer = call_ray(getattr(self._files, method).remote, *arguments)
        return cast(LogPage, call_ray(ray.get, answer, timeout=self._timeout_s))


def _why_unreachable(node_id: str) -> str:
    """Return why a node is unreachable, or "" if it is alive."""
    if not node_id:
        return "its node was not recorded"
    is_alive = {node["NodeID"]: node["Alive"] for node in call_ray(ray.nodes)}.get(node_id)
    if is_alive is None:
        return "its node is gone: it was part of another Ray cluster, or has left long ago"
    return "" if is_alive else "its node is gone"
