"""The Ray actor for a detached step attempt, and code to start, watch and kill it."""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from hashlib import blake2b
from math import inf
from typing import TYPE_CHECKING, Any, Final

import ray
from ray.exceptions import (
    ActorUnavailableError,
    ActorUnschedulableError,
    RayError,
    RuntimeEnvSetupError,
)
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray import system
from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.tracing import untraced
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.retry import Deadline
from paxos_ray.system.files import keep_sockets_from_forks
from paxos_ray.system.process_changes import Hold
from paxos_ray.transport import ray_shutdown, tasks
from paxos_ray.transport.killed_actors import await_exit
from paxos_ray.transport.probes import is_node_silent
from paxos_ray.transport.ray_calls import call_ray, find_named, names
from paxos_ray.transport.ray_internals import (
    ActorRecord,
    actor_record,
    draining_nodes,
    resource_usage,
)
from paxos_ray.transport.starter import create_actor
from paxos_ray.transport.worker_process import process_tree
from paxos_ray.wire.environments import layered, with_exact_values
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.labels import NODE_ID, checked_selector, none_of, selects
from paxos_ray.wire.settings import STEP, namespace
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.durable.runtime.step_processes import StepJob
    from paxos_ray.machines.actors.schema.step_rows import AttemptName

POLL_S: Final = 0.5
"""How often a process and its host poll the attempt record."""

_DRAIN_POLL_S: Final = 1.0
_KILL_S: Final = 5.0  # a process exits on its own if Ray does not kill it in time
_SUBMISSION_S: Final = 30.0  # see `_RayProcess._was_never_submitted`
_MAX_REASON_LENGTH: Final = 2_000
_MARKS_PER_STEP: Final = 1 << 20
_WORKER_ID_LENGTH: Final = 8

CHECK_DELAYS_S = (2.0, 2.0, 4.0, 8.0, 16.0)
"""The delays between checks of a pending process. They end, as thousands may wait for one GPU."""

MAX_REMEMBERED = 10_000

HasRoom = Callable[[ActorRecord, Collection[str]], bool]
"""Returns whether such an actor could start now on a node other than the given ones."""


class StrandedSteps:
    """Remembers which nodes the next attempt of each stranded step must avoid."""

    def __init__(self, has_room: HasRoom) -> None:
        self.has_room = has_room
        self._avoided: dict[str, list[str]] = {}  # keyed by the step's tag

    def watch(self, tag: str) -> StartWatch:
        """Begin watching the start of a step's next attempt."""
        return StartWatch(self, tag, self._avoided.pop(tag, []))

    def note(self, tag: str, nodes: list[str]) -> None:
        """Have a step's next attempt avoid these nodes."""
        self._avoided[tag] = nodes
        if len(self._avoided) > MAX_REMEMBERED:  # a cancelled step has no next attempt
            del self._avoided[next(iter(self._avoided))]


class StartWatch:
    """Moves a detached step that Ray is trying to start on a lost node.

    Such a step would wait until Ray gives up on the node. Its process can be killed safely, because
    an actor cannot call its own `run` method before Ray lists it as alive. A step that is already
    running must wait for Ray instead: behind a network partition, its process may still be writing
    files.

    Watches one attempt's process until it has started. It must avoid the `avoided` nodes.
    """

    def __init__(self, steps: StrandedSteps, tag: str, avoided: list[str]) -> None:
        self._steps = steps
        self._tag = tag
        self._avoided = avoided
        self._delays_s = iter(CHECK_DELAYS_S)
        self._next_check = Deadline(next(self._delays_s))

    def selector(self) -> dict[str, str]:
        """Return the label selector that keeps the process off the lost nodes."""
        return {NODE_ID: none_of(self._avoided)} if self._avoided else {}

    async def is_stranded(self, actor: Any) -> bool:
        """Return whether the process is pending on a lost node, although another has capacity."""
        if not self._next_check.expired:
            return False
        self._next_check = Deadline(next(self._delays_s, None))
        try:
            record = await actor_record(actor)
            is_pinned = record.group is not None or (NODE_ID in record.labels and not self._avoided)
            if not record.is_pending or is_pinned:
                self._next_check = Deadline(None)
                return False
            avoided = [*self._avoided, record.node]
            if not await is_node_silent(record.node):
                return False
            if not await in_thread(call_ray, self._steps.has_room, record, avoided):
                return False
            if not (await actor_record(actor)).is_pending:  # it started during the probe
                return False
        except RayError, KeyError, OSError:  # Ray's control service is down or has no record
            return False
        self._steps.note(self._tag, avoided)
        return True


class DetachedStep:
    """The Ray actor that runs one attempt.

    It calls its own `run` method, because no host may be around when its resources become
    available.
    """

    def __init__(self, island: str, credentials: Credentials, job: "StepJob") -> None:
        self._arguments = island, credentials, job
        self._actor = ray.get_runtime_context().current_actor
        self._actor.run.remote()

    def run(self) -> None:
        """Run the attempt in the main thread, then exit the process."""
        try:
            self._run()
        finally:
            self._end()

    def wait(self) -> None:
        """Block the caller until the process exits, by queuing behind `run`."""

    def _run(self) -> None:
        from paxos_ray.durable.runtime.detached.detached import AttemptProcess
        from paxos_ray.durable.runtime.event_loops import use_default_loop_policy
        from paxos_ray.durable.runtime.observability.log_records import show_attributes
        from paxos_ray.transport.registry import connect

        island, credentials, job = self._arguments
        signal.signal(signal.SIGTERM, signal.SIG_DFL)  # Ray's handler would raise in the step
        use_default_loop_policy()  # uvloop would swallow the errors of signal handlers
        _watch_descendants(credentials, job.name)
        keep_sockets_from_forks()  # such as the workers of a data loader
        Hold()  # never released, even if the step uses a test island
        show_attributes()
        place = own_process()
        process = AttemptProcess(connect(island, credentials), place, job, self._end, POLL_S)
        asyncio.run_coroutine_threadsafe(
            _watch_node(place.node_id, self._actor, process.drain), shared_loop()
        )
        process.run(owns_process=True)

    def _end(self, is_crash: bool = False) -> None:
        with suppress(Exception):  # the step may have closed the streams, or Ray may be down
            if not is_crash:  # leaving frees the session's locks but fails the function's calls
                ray_shutdown.leave()
            sys.stdout.flush()
            sys.stderr.flush()
            ray.kill(self._actor)  # Ray would report any other exit as a failure
            time.sleep(_KILL_S)
        os._exit(0)


def own_process() -> Process:
    """Return a description of this Ray worker process."""
    context = ray.get_runtime_context()
    address = str(ray.util.get_node_ip_address())
    worker = context.get_worker_id()[:_WORKER_ID_LENGTH]
    return Process(address, os.getpid(), context.get_node_id(), worker)


def _watch_descendants(credentials: Credentials, name: AttemptName) -> None:
    """Make all descendants exit with this process: rule "no descendant left behind"."""
    step = blake2b(f"{credentials.root}/{name.tag}".encode(), digest_size=5).digest()
    first_mark = int.from_bytes(step) * _MARKS_PER_STEP
    mark = first_mark + name.number % _MARKS_PER_STEP
    if name.number > 1:  # the watcher of an earlier attempt may have been killed, too
        system.kill_marked(range(first_mark, mark))
    system.start_watcher(range(mark, mark + 1))
    system.mark_descendants(mark)
    process_tree.cache_clear()  # an earlier task may have used an island


async def _watch_node(node: str, actor: Any, drain: Callable[[float, bool], None]) -> None:
    """Call `AttemptProcess.drain` periodically while Ray drains the actor's node."""
    while True:
        with suppress(Exception):  # Ray's control service is unavailable
            deadline_ms = (await in_thread(call_ray, draining_nodes)).get(node)
            if deadline_ms is not None:
                has_room = await in_thread(call_ray, _has_room_for, await actor_record(actor))
                drain(deadline_ms or inf, has_room)
        await asyncio.sleep(_DRAIN_POLL_S)


def _has_room_for(request: ActorRecord, without: Collection[str] = ()) -> bool:
    """Return whether a node that is neither draining nor in `without` could start such an actor."""
    labels = {node["NodeID"]: node["Labels"] for node in ray.nodes()}
    return any(
        selects(tuple(request.labels.items()), labels.get(node, {}))
        and all(free.get(name, 0) >= amount for name, amount in request.resources.items())
        for node, free in resource_usage().free.items()
        if node not in without
    )


class RayStepProcesses:
    """The `StepProcesses` of an island on Ray.

    Each process reserves `cpus` by default. `variables` are passed to it explicitly, because they
    may be set only on the host's node.
    """

    def __init__(
        self,
        island: str,
        credentials: Credentials,
        cpus: float = 0,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        self.island = island
        self.credentials = credentials
        self.cpus = cpus
        self.runtime_env = with_exact_values(variables or {})
        self.stranded = StrandedSteps(_has_room_for)

    @property
    def prefix(self) -> str:
        """The process name prefix.

        It keeps a restored island from adopting the original's processes.
        """
        return f"{STEP}{self.credentials.root}/"

    def named(self, name: str) -> _RayProcess:
        """See `StepProcesses.named`."""
        return _RayProcess(self, self.prefix + name)

    async def names(self) -> list[str]:
        """See `StepProcesses.names`."""
        found = await in_thread(names, self.island)
        return [name.removeprefix(self.prefix) for name in found if name.startswith(self.prefix)]


class _RayProcess:
    """A `StepProcess`."""

    def __init__(self, processes: RayStepProcesses, name: str) -> None:
        self._processes = processes
        self._name = name
        self._actor: Any = None
        self._waiting: asyncio.Future[str] | None = None
        self._submission: Deadline | None = None
        self._record: ActorRecord | None = None
        self._start_watch: StartWatch | None = None
        self._end = ""  # why this object killed the process

    async def start(self, options: Mapping[str, Any], job: StepJob) -> None:
        processes = self._processes
        options = {
            "num_cpus": processes.cpus,
            **options,
            "name": self._name,
            "namespace": namespace(processes.island),
            "lifetime": "detached",
            "get_if_exists": True,
        }
        group = tasks.placement_group_in(options)
        if group and await tasks.is_removed(group):
            raise InvalidArgument(
                f"the step's placement group {group.id.hex()} was removed: create another. A "
                "group is also removed when the process that created it exits, unless it has "
                'lifetime="detached"'
            )
        strategy = options.get("scheduling_strategy")
        if isinstance(strategy, NodeAffinitySchedulingStrategy) and not strategy.soft:
            # Ray's actor record omits the strategy, but `_has_room_for` needs it.
            pinned = dict(checked_selector({NODE_ID: strategy.node_id}))
            options["label_selector"] = pinned | (options.get("label_selector") or {})
        self._start_watch = processes.stranded.watch(job.name.tag)
        if avoiding := self._start_watch.selector():
            options["label_selector"] = avoiding | (options.get("label_selector") or {})
        arguments = processes.island, processes.credentials, job
        try:
            own = options.get("runtime_env") or {}
            options["runtime_env"] = layered(processes.runtime_env, own)
            self._actor = await in_thread(call_ray, create_actor, DetachedStep, options, arguments)
        except (AssertionError, TypeError, ValueError) as error:
            if not await self.exists():  # another host may have been quicker
                raise InvalidArgument(f"Ray rejects the ray_options of a step: {error}") from None

    async def exists(self) -> bool:
        if self._actor is None:
            self._actor = await in_thread(find_named, self._name, self._processes.island)
            self._submission = Deadline(_SUBMISSION_S)
        return self._actor is not None

    async def wait(self) -> str:
        if not await self.exists():
            return "Ray does not have its process any more"
        if await self._was_never_submitted():
            await in_thread(call_ray, ray.kill, self._actor)
        if self._start_watch is not None and await self._start_watch.is_stranded(self._actor):
            self._end = "Ray tried to start it on a node that does not respond"
            await in_thread(call_ray, ray.kill, self._actor)
        if self._waiting is None:
            call = await in_thread(untraced, lambda: self._actor.wait.remote())
            self._waiting = asyncio.ensure_future(_exit_reason(call))
        await asyncio.wait([self._waiting], timeout=POLL_S)
        if await self._has_lost_group(is_gone=self._waiting.done()):
            await self.kill()
            self._waiting.cancel()  # nobody will read its error
            self._waiting = self._actor = None
            return "its placement group was removed"
        if not self._waiting.done():
            return ""
        reason = self._waiting.result()
        self._waiting = None
        if reason:
            await in_thread(await_exit, [self._actor])
            self._actor = None
        return reason and (self._end or reason)

    async def kill(self) -> None:
        if await self.exists():
            await in_thread(call_ray, ray.kill, self._actor)
            await in_thread(await_exit, [self._actor])

    async def request(self) -> ActorRecord | None:
        """Return what the process requested from Ray, or None if it does not exist."""
        return await actor_record(self._actor) if await self.exists() else None

    async def _has_lost_group(self, is_gone: bool) -> bool:
        """Return whether the process's placement group was removed.

        If so, the attempt counts as lost, which preserves any outcome it has. The next attempt
        fails.
        """
        if self._record is None:
            try:
                self._record = await actor_record(self._actor)
            except Exception:  # noqa: BLE001 - Ray's control service is down or has no record
                return False
        is_removed = tasks.is_removed if is_gone else tasks.poll_removed
        return self._record.group is not None and await is_removed(self._record.group)

    async def _was_never_submitted(self) -> bool:
        """Return whether the actor was registered but never submitted.

        If a host dies while creating an actor, Ray may keep the name but never start the actor.
        """
        if self._submission is None or not self._submission.expired:
            return False
        self._submission = None
        return (await actor_record(self._actor)).is_unsubmitted


async def _exit_reason(call: Any) -> str:
    """Await a `wait` call and return why its process is gone.

    Returns an empty string if the process may be alive. Raises `InvalidArgument` if it could not be
    started.
    """
    try:
        await call
    except (ActorUnschedulableError, RuntimeEnvSetupError) as error:
        _, _, traceback_end = str(error).strip().rpartition("\n    ")
        cause = " ".join(traceback_end.split())[-_MAX_REASON_LENGTH:]
        raise InvalidArgument(f"Ray cannot start a step with these ray_options: {cause}") from None
    except ActorUnavailableError:
        await asyncio.sleep(POLL_S)
    except RayError as error:
        # Ray's message starts with the actor's IDs and ends with generic advice.
        _, _, last_line = str(error).strip().rpartition("\n")
        reason, _, _ = last_line.partition(" Some common causes")
        return reason[:_MAX_REASON_LENGTH]
    return ""
