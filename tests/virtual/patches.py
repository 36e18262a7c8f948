"""Replaces the package's clocks, threads, sockets and calls to Ray with those of a `Cluster`.

Nothing that makes a decision is replaced: relays, citizens and clients run unchanged.
"""

import asyncio
import random
import sys
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache, partial
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.citizen import actor, endpoints, requests
from paxos_ray.citizen.background import Background
from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.maintenance import QuotaWatch
from paxos_ray.citizen.pace import PaceMeter
from paxos_ray.citizen.snapshots import chunks, installer
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.client import event_loop
from paxos_ray.coordinator.maintenance import metrics
from paxos_ray.coordinator.maintenance.survey_events import SurveyEvents
from paxos_ray.lines import local
from paxos_ray.lines.server import LineServer, ServedLine
from paxos_ray.serving import applied_log
from paxos_ray.system import real_time
from paxos_ray.transport import (
    failover,
    hosts,
    link,
    probes,
    ray_calls,
    ray_internals,
    worker_process,
)
from tests.virtual.cluster import Cluster, Handle, ProcessExit
from tests.virtual.loop import ProcessLoop, current
from tests.virtual.network import address, machine_at

EPOCH_S = 1_800_000_000.0

_LAZY_MODULES = ("coordinator.acting", "coordinator.standby", "coordinator.requests")


def apply(patch: pytest.MonkeyPatch, loop: ProcessLoop, seed: int) -> None:
    """Apply all patches. They refer to `Cluster.running`."""
    for module in _LAZY_MODULES:
        import_module(f"paxos_ray.{module}")
    patch.setattr("os.urandom", random.Random(seed).randbytes)
    patch.setattr(link, "random", random.Random(seed))
    patch.setattr(ServedLine, "__hash__", loop.stable_hash())
    for clock in ("monotonic", "perf_counter", "process_time", "thread_time"):
        patch.setattr(f"time.{clock}", loop.time)
    patch.setattr("time.time", lambda: EPOCH_S + loop.time())
    patch.setattr("time.time_ns", lambda: int((EPOCH_S + loop.time()) * 1e9))
    patch.setattr(real_time, "monotonic", loop.time)
    patch.setattr(real_time, "wall_time", lambda: EPOCH_S + loop.time())
    for timed in (QuotaWatch, SurveyEvents):  # their default clocks were bound on import
        patch.setattr(timed.__init__, "__defaults__", (loop.time,))
    replacements = {
        event_loop.shared_loop: lambda: loop,
        **_threads(patch),
        **_sockets(patch, loop),
        **_ray(patch),
    }
    by_id = {id(original): fake for original, fake in replacements.items()}
    for name, module in list(sys.modules.items()):
        if name.startswith("paxos_ray."):
            for attribute, value in list(vars(module).items()):
                if id(value) in by_id:
                    patch.setattr(module, attribute, by_id[id(value)])


def _threads(patch: pytest.MonkeyPatch) -> dict[Any, Any]:
    async def in_thread(work: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        if work is not import_module:  # all other work in threads calls the control service
            await Cluster.running.reach_head()
        return work(*arguments, **options)

    class Thread:
        def __init__(self, target: Callable[[], None], **_: Any) -> None:
            self._target = target

        def start(self) -> None:
            self._task = Cluster.running.keep(in_thread(self._target))

        def is_alive(self) -> bool:
            return not self._task.done()

    def run_soon(_: object, kind: str, job: Callable[[], None], max_threads: int = 1) -> Future:
        done: Future[None] = Future()
        asyncio.get_running_loop().call_soon(lambda: done.set_result(job()))
        return done

    patch.setattr("asyncio.to_thread", in_thread)
    patch.setattr(failover, "threading", SimpleNamespace(Thread=Thread))
    patch.setattr(Background, "start", run_soon)
    inline = SimpleNamespace(Thread=lambda target, **_: SimpleNamespace(start=target))
    patch.setattr(installer, "threading", inline)
    patch.setattr(TimeoutClock, "start", lambda _: None)
    patch.setattr(PaceMeter, "start", lambda _: None)
    return {event_loop.in_thread: in_thread}


def _sockets(patch: pytest.MonkeyPatch, loop: ProcessLoop) -> dict[Any, Any]:
    async def create_server(accept: Any, *_: Any, **__: Any) -> Any:
        place = Cluster.running.network.listen(current.get(), accept)
        return SimpleNamespace(sockets=[SimpleNamespace(getsockname=lambda: place)], close=bool)

    async def create_connection(*arguments: Any, **options: Any) -> None:
        await Cluster.running.network.connect(*arguments, **options)

    def open_lines(ip: str, ports: None, methods: Any) -> Any:
        with pytest.raises(StopIteration) as listening:
            LineServer(methods).listen(ip, ports).send(None)
        return listening.value.value

    def no_unix_socket(_: bytes) -> None:
        raise OSError

    async def connect_s(port: probes.Port) -> float | None:
        network = Cluster.running.network
        is_reachable = network.connects(current.get().machine, machine_at(port.address[0]))
        await asyncio.sleep(2 * network.latency_s() if is_reachable else port.limit_s)
        return 0.0 if is_reachable else None

    def probe_s(place: tuple[str, int], limit_s: float) -> float:
        network = Cluster.running.network
        is_quick = network.answers(place) or network.refuses(place)
        return 4 * network.latency_s() if is_quick else limit_s

    async def process_answers(place: tuple[str, int], limit_s: float) -> bool:
        answers = Cluster.running.network.answers(place)
        await asyncio.sleep(probe_s(place, limit_s))
        return answers

    def probe_process(request: Any) -> bool:
        Cluster.running.block(probe_s(request.address, probes.PROCESS_TIMEOUT_S))
        return Cluster.running.network.answers(request.address)

    patch.setattr(loop, "create_server", create_server)
    patch.setattr(loop, "create_connection", create_connection)
    return {
        actor.open_lines: open_lines,
        local.connected: lambda _: None,
        local.listening: no_unix_socket,
        probes._connect_s: connect_s,
        probes.own_ip_toward: lambda _: address(current.get().machine),
        probes.process_answers: process_answers,
        requests._probe_process: probe_process,
    }


class _RuntimeContext:
    runtime_env: dict[str, Any] = {}  # noqa: RUF012 - never changed

    def get_node_id(self) -> str:
        return current.get().node

    def get_worker_id(self) -> str:
        return str(id(current.get()))

    def get_actor_id(self) -> str:
        return current.get().actor.id

    def get_actor_name(self) -> str:
        return current.get().actor.name

    @property
    def current_actor(self) -> Handle:
        return Handle(self.get_actor_id())

    @property
    def was_current_actor_reconstructed(self) -> bool:
        return current.get().was_restarted


def _ray(patch: pytest.MonkeyPatch) -> dict[Any, Any]:
    def as_remote(cls: type, _: object = ()) -> Any:
        def configured(**options: Any) -> Any:
            return SimpleNamespace(remote=partial(Cluster.running.create, cls, options))

        return SimpleNamespace(options=configured)

    def list_named_actors(all_namespaces: bool) -> list[dict[str, str]]:
        actors = Cluster.running.names.values()
        return [{"name": each.name, "namespace": each.options["namespace"]} for each in actors]

    def exit_process(*_: object) -> None:
        current.get().end()
        raise ProcessExit

    def surroundings(_: str) -> Surroundings:
        process = current.get()
        place = process.actor.address
        return Surroundings(process.node, place[0], place, False, False, exit_process)

    new_hosts = hosts.relayed_hosts.__wrapped__
    hosts_of = cache(lambda _process, *arguments: new_hosts(*arguments))

    patch.setattr("ray.is_initialized", lambda: True)
    patch.setattr("ray.get_runtime_context", _RuntimeContext)
    patch.setattr("ray.nodes", lambda: Cluster.running.records())
    patch.setattr("ray.get_actor", lambda *a, **o: Cluster.running.get_actor(*a, **o))
    patch.setattr("ray.kill", lambda *a, **o: Cluster.running.kill(*a, **o))
    patch.setattr("ray.util.list_named_actors", list_named_actors)
    patch.setattr("ray.util.get_node_ip_address", lambda: address(current.get().machine))
    patch.setattr("os._exit", exit_process)
    return {
        applied_log.end_process: exit_process,
        chunks.in_store: list,
        endpoints.ray_surroundings: surroundings,
        hosts.relayed_hosts: lambda *arguments: hosts_of(current.get(), *arguments),
        metrics.metrics_listener: lambda *_: lambda report: None,
        ray_calls.as_remote: as_remote,
        ray_internals.actor_record: lambda handle: Cluster.running.record_of(handle),
        ray_internals.draining_nodes: set,
        ray_internals.free_resources: dict,
        ray_internals.is_ray_worker: lambda: False,
        ray_internals.spilling_affinity: lambda node: SimpleNamespace(node_id=node),
        worker_process.in_worker: lambda: current.get().actor is not None,
    }
