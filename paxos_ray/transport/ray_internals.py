"""Every use of Ray's private APIs, along with the reason for it.

A new Ray release may break any of them, so each function does its own imports and fails
independently. `tests/transport/test_ray_itself.py` tests the undocumented behavior that the package
relies on.
"""

import json
import os
import re
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, lru_cache, partial, update_wrapper, wraps
from pathlib import Path
from traceback import walk_stack
from types import MethodType
from typing import Any, NamedTuple, cast

import ray
from ray.runtime_env import RuntimeEnv
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.machines.user_code import reducer
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.user_code.reductions.definitions import reduce_annotated
from paxos_ray.retry import Deadline
from paxos_ray.system import command_line
from paxos_ray.system.logs import log
from paxos_ray.system.process_changes import replace
from paxos_ray.system.resources import usable_cores
from paxos_ray.wire.ray_versions import unsupported_ray, uses_private_ray
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.signing import root_of


def _skip(*_: object) -> None:
    """Do nothing. This is the fallback for features that the package can work without."""


# -- the connection ---------------------------------------------------------------------------


def without_auto_init[T](function: Callable[..., T]) -> Callable[..., T]:
    """Strip the wrapper that makes a Ray function start a cluster when it is not connected.

    Checking before the call is not enough, because another thread may shut Ray down at any time.
    """
    hooked = getattr(getattr(function, "__code__", None), "co_name", "") == "auto_init_wrapper"
    return getattr(function, "__wrapped__", function) if hooked else function


@uses_private_ray("end its sessions before Ray Client disconnects", _skip)
def wrap_shutdown(wrap: Callable[[Callable[..., None]], Callable[..., None]]) -> None:
    """Replace each function that disconnects from Ray with `wrap(function)`.

    Ray has no pre-shutdown hook, and kills the process if a thread is still blocked in a Ray call
    at shutdown.
    """
    ray.shutdown = wrap(ray.shutdown)
    from ray.util import client_connect

    # At the end of `with ray.init("ray://…")`, Ray calls only this.
    client_connect.disconnect = wrap(client_connect.disconnect)


@uses_private_ray("recognize Ray Client", lambda: False)
def has_ray_client() -> bool:
    """Return whether this process is connected through Ray Client. There is no public API."""
    from ray.util import client

    return bool(client.ray.is_connected())


@uses_private_ray("recognize multiple Ray Client connections", lambda: True)
def has_default_ray_client() -> bool:
    """Return whether this thread uses the Ray Client connection shared by all threads, if any."""
    from ray.util import client

    return bool(client.ray.is_default())


@uses_private_ray("distinguish Ray Client connections", _skip)
def ray_client_id() -> str | None:
    """Return the ID of this process's Ray Client connection, or None if there is none.

    Handles from an earlier connection are unusable, and no public API distinguishes connections.
    """
    from ray.util import client

    worker = client.ray.get_context().client_worker
    return None if worker is None else str(worker._client_id)  # noqa: SLF001


@uses_private_ray("recognize its own island behind a gateway", str)
def session_name() -> str:
    """Return the unique name of the running cluster, or "" without a direct connection.

    Ray's `get_session_name` fails without one.
    """
    node = ray._private.worker.global_worker.node  # noqa: SLF001
    return "" if node is None else str(node.session_name)


# -- actors and processes ---------------------------------------------------------------------


@uses_private_ray("tune the garbage collector of a citizen", lambda: False)
def is_ray_worker() -> bool:
    """Return whether this is a Ray worker process. There is no public API for this."""
    mode: object = ray.get_runtime_context().worker.mode
    return mode == ray.WORKER_MODE


_REGISTRATION_S = 1.0


def _printed_id(handle: Any) -> str:
    text = repr(vars(handle).get("actor", handle))  # a `Peer` wraps a handle
    if found := re.search(r"([0-9a-f]{16,})\)$", text):
        return found[1]
    raise unsupported_ray("tell actors apart", f"{text} contains no ID")


@uses_private_ray("read an actor's ID directly", _printed_id)
def actor_id(handle: Any) -> str:
    """Return an actor's ID in hex.

    Ray's errors identify a dead actor by this ID, but handles have no public attribute for it.
    """
    hex_id: str = handle._actor_id.hex()  # noqa: SLF001
    return hex_id


@uses_private_ray("recognize actors from an earlier cluster", lambda _: True)
def is_known_actor(handle: Any) -> bool:
    """Return whether this cluster has a record of the actor.

    Calls to an unknown actor hang forever, and Ray's public API for listing actors requires the
    dashboard.
    """
    from ray._private.state import actors

    return bool(actors(actor_id(handle)))


@uses_private_ray("warn about actors that are not detached", lambda _: True)
def is_detached_actor(handle: Any) -> bool:
    """Return whether an actor has `lifetime="detached"`, which its handle does not expose.

    Ray registers unnamed actors in the background, so this waits briefly for the record.
    """
    from ray._private.state import actors

    deadline = Deadline(_REGISTRATION_S)
    while not (record := actors(actor_id(handle))) and not deadline.expired:
        time.sleep(_REGISTRATION_S / 100)
    return bool(record and record["IsDetached"])


@uses_private_ray("recognize a coordinator from an old release", _skip)
def function_runner(handle: Any) -> Callable[..., Any] | None:
    """Return the `remote` of an actor's `__ray_call__` method, or None if it has none.

    Ray adds this method to every actor. It runs a function in the actor's process, regardless of
    the actor's class.
    """
    remote: Callable[..., Any] = handle.__ray_call__.remote
    return remote


_KEEP_LEVEL = "keep a feature level"


class KeptLevel(NamedTuple):
    """The feature level that an island stays at, or 0. See `island.level_keeping`."""

    level: int
    is_temporary: bool = False


def store_kept_level(republic: str, kept: KeptLevel, *, overwrite: bool = True) -> None:
    """Store an island's `kept_level` in Ray's key-value store, where new citizens look it up.

    Their arguments cannot carry it, because a coordinator on an earlier release would drop it.
    A leading zero marks a temporary level.
    """
    value = f"0{kept.level}" if kept.is_temporary else str(kept.level)
    _store_value(_kept_level_key(republic), value.encode(), overwrite)


@uses_private_ray(_KEEP_LEVEL)
def _store_value(key: bytes, value: bytes, overwrite: bool) -> None:
    from ray.experimental.internal_kv import _internal_kv_put

    _internal_kv_put(key, value, overwrite)


@uses_private_ray(_KEEP_LEVEL, _skip)
def stored_kept_level(republic: str) -> KeptLevel | None:
    """Return the level from `store_kept_level`, or None if this cluster has none."""
    from ray.experimental.internal_kv import _internal_kv_get

    stored = cast("bytes | None", _internal_kv_get(_kept_level_key(republic)))
    if stored is None:
        return None
    level = int(stored)
    return KeptLevel(level, is_temporary=level > 0 and stored.startswith(b"0"))


def _kept_level_key(republic: str) -> bytes:
    return f"paxos_ray:kept-level-1:{root_of(republic)}".encode()


_TRACK_STORAGE = "notice that an island's files have vanished"


@uses_private_ray(_TRACK_STORAGE, _skip)
def record_storage(directory: str, has_island: bool) -> None:
    """Record in Ray's key-value store whether an island is stored in this directory."""
    from ray.experimental.internal_kv import _internal_kv_put

    for key in _storage_keys(directory):
        _internal_kv_put(key, b"1" if has_island else b"0", True)


@uses_private_ray(_TRACK_STORAGE, _skip)
def is_storage_recorded(directory: str) -> bool | None:
    """Return whether `record_storage` last recorded an island there, or None if Ray cannot tell."""
    from ray.experimental.internal_kv import _internal_kv_get

    resolved, given = map(_internal_kv_get, _storage_keys(directory))
    return bool((resolved or given) == b"1")


def _storage_keys(directory: str) -> list[bytes]:
    """Return the keys of the resolved and the given path. Another node may lack the same links."""
    paths = os.path.realpath(directory), directory
    return [b"paxos_ray:stored-1:" + os.fsencode(path) for path in paths]


class _NoActor:
    _actor_id = b""


NO_ACTOR: Any = _NoActor()
"""A placeholder for an actor that has not been looked up yet. Its `actor_id` matches no actor."""


@uses_private_ray("end a session together with its actor", _skip)
def current_actor() -> Any | None:
    """Return the actor instance running in this process, or None.

    Ray's runtime context provides only a handle, but a shutdown hook must be set on the class.
    """
    worker = ray._private.worker.global_worker  # noqa: SLF001
    return worker.actors.get(worker.actor_id)


def replace_exit_actor(replacement: Callable[[], None]) -> None:
    """Replace `ray.actor.exit_actor` in this process.

    Catching its exception is not enough, because by then it has already told the worker to exit.
    The replacement takes the original's name, so it is pickled as Ray's function.
    """
    ray.actor.exit_actor = update_wrapper(replacement, ray.actor.exit_actor)


@uses_private_ray("end a session together with its task", lambda: "")
def process_title() -> str:
    """Return this process's title, as shown by `ps`.

    The title is `ray::name()` while a task runs and `ray::IDLE` between tasks. It is the only way
    for another thread to tell that a task has returned.
    """
    raylet: Any = ray._raylet  # noqa: SLF001
    return str(raylet.getproctitle())


@uses_private_ray("lend the CPUs of a waiting task", time.sleep)
def block_in_ray(seconds: float) -> None:
    """Spend this time inside `ray.wait`, waiting for an object that nothing will ever create.

    Ray has no call that only marks a task as blocked.
    """
    reference: Any = ray.ObjectRef
    ray.wait([reference.from_random()], timeout=seconds)


@cache
def node_cpus() -> float:
    """Return the CPUs that this worker's node offers to Ray, or else the machine's cores.

    The public API asks the head node, which may be down, so this reads the raylet's arguments.
    """
    with suppress(KeyError, ValueError, OSError):
        arguments = command_line(int(os.environ["RAY_RAYLET_PID"]))
        if found := re.search(r"--static_resource_list=(?:.*?,)?CPU,([\d.]+)", arguments):
            return float(found[1])
    return usable_cores()


@uses_private_ray("probe a process whose interpreter is blocked", _skip)
def own_address() -> RayAddress | None:
    """Return this process's gRPC address for `probes`, or None if Ray does not provide it.

    Ray exposes it only as an object's owner address.
    """
    try:
        from ray.core.generated import common_pb2

        messages: Any = common_pb2  # type checkers cannot see types created at import time
        address = messages.Address()
        address.ParseFromString(ray.put(None).owner_address())
        return (str(address.ip_address), int(address.port)) if address.port else None
    except ImportError, AttributeError, TypeError:
        raise  # the decorator reports the tested versions
    except Exception as error:  # noqa: BLE001 - the island works without the port
        log.warning("cannot get this process's port from Ray: %s", error)
        return None


def failed_start_address(error: Exception | None) -> str | None:
    """Return the IP address at which an actor's constructor raised `error`, if Ray names it.

    Ray reports it only in the message.
    """
    found = re.search(r"\(pid=\d+, ip=([^,)]+)", str(error))
    return None if found is None else found[1]


def copy_method_options(method: Callable[..., Any], wrapper: Callable[..., Any]) -> None:
    """Copy the `@ray.method` options, which Ray stores as function attributes, to `wrapper`."""
    wrapper.__dict__.update(method.__dict__)


@uses_private_ray("move processes off draining nodes", dict)
def draining_nodes() -> Mapping[str, int]:
    """Return the nodes that are about to be removed, so that processes can leave in time.

    Maps each node ID to its deadline in milliseconds since 1970, or 0 if it has none. `ray.nodes`
    does not expose this. The result is empty under Ray Client, which cannot query it.
    """
    from ray._private.state import state

    return {} if has_ray_client() else state.get_draining_nodes()


HEAD_RESOURCE = "node:__internal_head__"
"""A resource that only the head node has. Nothing else in `ray.nodes` identifies that node."""


# -- resources --------------------------------------------------------------------------------

Resources = dict[str, float]

_GCS_TIMEOUT_S = 30

NOMINAL_RESOURCE = "node:__internal_implicit_resource_paxos_ray"
"""A resource that every node implicitly has one unit of, because of its prefix.

An actor must request some resource, or Ray places it on a random node.
"""


@uses_private_ray("avoid busy nodes", partial(NodeAffinitySchedulingStrategy, soft=True))
def spilling_affinity(node: str) -> Any:
    """Return a scheduling strategy for `node` that spills over if it is gone or full.

    With only the public arguments, an actor waits for a busy node no matter how many others are
    free.
    """
    return NodeAffinitySchedulingStrategy(node, soft=True, _spill_on_unavailable=True)


@cache
@uses_private_ray("recognize all accelerators", lambda: frozenset({"GPU", "TPU"}))
def accelerator_names() -> frozenset[str]:
    """Return the names of accelerator resources, such as `GPU` and `TPU`."""
    from ray._private.accelerators import get_all_accelerator_resource_names

    return frozenset(get_all_accelerator_resource_names())


@uses_private_ray("see the free resources of nodes", dict)
def free_resources() -> dict[str, Resources]:
    """Return each node's unreserved resources.

    The public API returns only the total. The result is empty under Ray Client, which cannot query
    them.
    """
    from ray._private.state import state

    return {} if has_ray_client() else state.available_resources_per_node()


class ActorRecord(NamedTuple):
    """Ray's record of an actor.

    Attributes:
        resources: The resources that the actor requests.
        node: The actor's node.
        address: The gRPC address of the actor's process, once it has one.
        is_unsubmitted: True until the actor's creator has requested a process for it.
        labels: The actor's label selector.
        group: The actor's placement group.
        is_pending: Whether Ray is still creating the actor. `node` is then where it is trying to.
        has_lost_process: Whether the actor's process is dead, and Ray has not started another.
    """

    resources: Resources
    node: str
    address: RayAddress | None
    is_unsubmitted: bool = False
    labels: Mapping[str, str] = {}
    group: PlacementGroup | None = None
    is_pending: bool = False
    has_lost_process: bool = False


class Demand(NamedTuple):
    """Pending requests for a set of resources.

    Attributes:
        resources: The resources that the requests are waiting for.
        labels: The names of the labels that they select nodes by.
        is_feasible: Whether some node could satisfy them if it were empty.
    """

    resources: Resources
    labels: set[str]
    is_feasible: bool


class ResourceUsage(NamedTuple):
    """The cluster's resource usage.

    Attributes:
        free: The free resources on each node that is not being drained.
        queued: The requests that are waiting for resources to be released.
    """

    free: dict[str, Resources]
    queued: list[Resources]


def _gcs_client() -> Any:
    worker: Any = ray._private.worker.global_worker  # noqa: SLF001
    return worker.gcs_client


@uses_private_ray("see where an actor runs, or why it waits", lambda _: ActorRecord({}, "", None))
async def actor_record(handle: Any) -> ActorRecord:
    """Return Ray's record of a possibly unresponsive actor. The public API needs the dashboard."""
    id = handle._actor_id  # noqa: SLF001
    found = await _gcs_client().async_get_all_actor_info(actor_id=id, timeout=_GCS_TIMEOUT_S)
    place = found[id].address
    address = (place.ip_address, place.port) if place.port else None
    resources = dict(found[id].required_resources)
    is_unsubmitted = found[id].state == found[id].DEPENDENCIES_UNREADY
    labels = dict(found[id].label_selector)
    group_id = ray.PlacementGroupID(
        found[id].placement_group_id or ray.PlacementGroupID.nil().binary()
    )
    group = None if group_id.is_nil() else PlacementGroup(group_id)
    is_pending = found[id].state == found[id].PENDING_CREATION
    node = place.node_id.hex()
    is_restarting = found[id].state == found[id].RESTARTING
    is_lost = found[id].state == found[id].DEAD or (is_restarting and address is None)
    return ActorRecord(resources, node, address, is_unsubmitted, labels, group, is_pending, is_lost)


@uses_private_ray("move the coordinator off a slow node")
async def reserved_by_actors(node: str, resource: str) -> float:
    """Return how much of a resource a node's actors hold. Ray's totals omit `NOMINAL_RESOURCE`."""
    ask = _gcs_client().async_get_all_actor_info
    found = await ask(actor_state_name="ALIVE", timeout=_GCS_TIMEOUT_S)
    here = [actor for actor in found.values() if actor.address.node_id.hex() == node]
    return float(sum(actor.required_resources.get(resource, 0.0) for actor in here))


def task_options(remote: Any) -> Mapping[str, Any]:
    """Return a Ray task's options, given its `remote` method, or `{}` for anything else.

    The options specify the task's placement group. If that group was removed, the task would wait
    forever.
    """
    code = getattr(remote, "__code__", None)
    if code is None or getattr(remote, "__globals__", {}).get("__name__") != "ray.remote_function":
        return {}
    cells = dict(zip(code.co_freevars, remote.__closure__ or (), strict=True))
    if "updated_options" in cells:  # `remote` came from a call to `options`
        return cast(Mapping[str, Any], cells["updated_options"].cell_contents)
    return getattr(cells["self"].cell_contents, "_default_options", {}) if "self" in cells else {}


@uses_private_ray("make room for a process", lambda: ResourceUsage({}, []))
def resource_usage() -> ResourceUsage:
    """Return the resource usage that Ray's autoscaler sees.

    No public API distinguishes an actor that is waiting for resources from one that has them and is
    waiting for its `runtime_env`.
    """
    usage = _gcs_client().get_all_resource_usage(timeout=_GCS_TIMEOUT_S).resource_usage_data
    free, leaving = free_resources(), draining_nodes()
    demands = usage.resource_load_by_shape.resource_demands
    return ResourceUsage(
        {node: resources for node, resources in free.items() if node not in leaving},
        [dict(demand.shape) for demand in demands if demand.num_ready_requests_queued],
    )


@uses_private_ray("see which resources are missing", list)
def waiting_demands() -> list[Demand]:
    """Return the demands that `ray status` lists. There is no public API for this."""
    usage = _gcs_client().get_all_resource_usage(timeout=_GCS_TIMEOUT_S).resource_usage_data
    return [
        Demand(
            dict(demand.shape),
            {each.label_key for one in demand.label_selectors for each in one.label_constraints},
            is_feasible=bool(demand.num_ready_requests_queued),
        )
        for demand in usage.resource_load_by_shape.resource_demands
        if demand.num_ready_requests_queued or demand.num_infeasible_requests_queued
    ]


# -- runtime environments ---------------------------------------------------------------------

_PASS_SOURCE = "give Ray tasks the code of an application from source"


@uses_private_ray("upload the local files of a runtime_env")
def upload_files(runtime_env: dict[str, Any]) -> dict[str, Any]:
    """Upload a local `working_dir` and `py_modules`, and replace them with their URIs.

    Ray does this only for jobs, in `ray.init`. The cluster keeps the files for at least ten
    minutes.
    """
    from ray._private.runtime_env.py_modules import upload_py_modules_if_needed
    from ray._private.runtime_env.working_dir import upload_working_dir_if_needed

    uploads: list[Any] = [upload_py_modules_if_needed, upload_working_dir_if_needed]
    include_gitignore = os.environ.get("RAY_RUNTIME_ENV_IGNORE_GITIGNORE") != "1"
    with tempfile.TemporaryDirectory() as scratch_dir:
        options = {"scratch_dir": scratch_dir, "include_gitignore": include_gitignore}
        for upload in uploads:
            signature_of(upload).bind(runtime_env, **options)
            try:
                runtime_env = upload(runtime_env, **options)
            except TypeError as error:  # the signature matches, so a field has the wrong type
                raise ValueError(str(error)) from None
    return runtime_env


@uses_private_ray(_PASS_SOURCE)
def pin_package(uri: str, archive: bytes, duration_s: int) -> None:
    """Keep a zip file in Ray's control service for at least `duration_s` seconds.

    On its own, Ray retains packages only for jobs and detached actors.
    """
    _gcs_client().pin_runtime_env_uri(uri, duration_s)
    if not _gcs_client().internal_kv_exists(uri.encode(), None):
        _gcs_client().internal_kv_put(uri.encode(), archive, True, None)


@uses_private_ray(_PASS_SOURCE)
def read_package(uri: str) -> bytes:
    """Return a zip file stored by `pin_package`, or raise `FileNotFoundError`."""
    archive: bytes | None = _gcs_client().internal_kv_get(uri.encode(), None)
    if archive is None:
        raise FileNotFoundError(f"Ray no longer has {uri}")
    return archive


@uses_private_ray(
    "look up the variable for setup hooks", lambda: "__RAY_WORKER_PROCESS_SETUP_HOOK_ENV_VAR"
)
def _setup_hook_variable() -> str:
    from ray._private.ray_constants import WORKER_PROCESS_SETUP_HOOK_ENV_VAR

    return WORKER_PROCESS_SETUP_HOOK_ENV_VAR


SETUP_HOOK_VARIABLE = _setup_hook_variable()
"""The variable that names a worker's setup hook. The `runtime_env` field works only for jobs."""


@uses_private_ray(_PASS_SOURCE)
def run_setup_hook(hook: str) -> None:
    """Run the hook named by a value of `SETUP_HOOK_VARIABLE`. Raises `RuntimeError` on failure."""
    from ray._private.runtime_env.setup_hook import load_and_execute_setup_hook

    if error := load_and_execute_setup_hook(hook):
        raise RuntimeError(error)


class Submission(NamedTuple):
    """A new task or actor: the `module` of its function or class, and its own `runtime_env`."""

    module: str
    runtime_env: Mapping[str, Any]
    is_detached: bool = False


@uses_private_ray(_PASS_SOURCE)
def _submission_of(task: Any, options: Mapping[str, Any]) -> Submission:
    given = options.get("runtime_env") or task._runtime_env or {}  # noqa: SLF001
    return Submission(task._function.__module__, given)  # noqa: SLF001


@lru_cache
@uses_private_ray(_PASS_SOURCE)
def _serialize_runtime_env(fields: str) -> Any:
    from ray._private.utils import get_runtime_env_info

    runtime_env = RuntimeEnv(**json.loads(fields))
    return get_runtime_env_info(runtime_env, is_job_runtime_env=False, serialize=True)


@uses_private_ray(_PASS_SOURCE)
def wrap_submissions(choose: Callable[[Submission], Mapping[str, Any]]) -> None:
    """Let `choose` select the `runtime_env` of every task and actor this process starts.

    Otherwise, tasks and actors started by a library could only inherit the process's environment.
    """
    from ray.actor import ActorClass
    from ray.remote_function import RemoteFunction

    def for_tasks(submit_task: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(submit_task)
        def submit(self: Any, *arguments: Any, **options: Any) -> Any:
            submission = _submission_of(self, options)
            chosen = choose(submission)
            if chosen is not submission.runtime_env:
                options["serialized_runtime_env_info"] = _serialize_runtime_env(json.dumps(chosen))
            return submit_task(self, *arguments, **options)

        return submit

    def for_actors(create_actor: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(create_actor)
        def create(self: Any, *arguments: Any, **options: Any) -> Any:
            given = options.get("runtime_env") or {}
            is_detached = options.get("lifetime") == "detached"
            chosen = choose(Submission(type(self).__module__, given, is_detached))
            if chosen is not given:
                options["runtime_env"] = RuntimeEnv(**chosen)
            return create_actor(self, *arguments, **options)

        return create

    replace(RemoteFunction, "_remote", for_tasks)
    replace(ActorClass, "_remote", for_actors)


@uses_private_ray(_PASS_SOURCE)
def rename_loaded_modules(rename: Callable[[str], str]) -> None:
    """Apply `rename` to the module name of each remote function and class this worker loads.

    By default, a worker gives them the `__module__` that they had in the caller.
    """
    manager: Any = ray._private.worker.global_worker.function_actor_manager  # noqa: SLF001
    fetch_function = manager.fetch_registered_method
    load_class = manager._load_actor_class_from_gcs  # noqa: SLF001

    def fetch(*arguments: Any, **options: Any) -> Any:
        found = fetch_function(*arguments, **options)
        return found._replace(module=rename(found.module)) if found and found.module else found

    def load(*arguments: Any) -> Any:
        cls = load_class(*arguments)
        cls.__module__ = rename(cls.__module__)
        return cls

    manager.fetch_registered_method = fetch
    manager._load_actor_class_from_gcs = load  # noqa: SLF001


# -- log files --------------------------------------------------------------------------------
# Ray's public API for reading them requires the dashboard.

FIRST_LINE = b":job_id:"
ACTOR_LINE = b":actor_name:"
OWN_LINES = FIRST_LINE, ACTOR_LINE, b":task_name:"
"""The prefixes of the lines that Ray adds to a worker's log files.

Ray writes them when the worker starts, when it becomes an actor, and before each task.
"""

TEXT_RECORD_START = re.compile(rb"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3}\t")
"""Matches the start of a record written with `ray.LoggingConfig(encoding="TEXT")`."""


@uses_private_ray("find log files")
def log_directory() -> Path:
    """Return Ray's log directory on this node."""
    node: Any = ray._private.worker._global_node  # noqa: SLF001
    return Path(node.get_logs_dir_path())


def worker_log_files(directory: Path, worker: str, pid: int, stream: str) -> list[Path]:
    """Return the log files for a worker's "out" or "err" stream, oldest first.

    `worker` is a prefix of the worker's ID. Ray may move a dead worker's files to `old`.
    """
    # A rotated file's number appears either before or after its suffix.
    suffix = rf"(?:\.(?P<before>\d+))?\.{stream}(?:\.(?P<after>\d+))?"
    name = re.compile(rf"worker-\w+-(?:\w+-)?{pid}{suffix}")
    rotations = {}
    for folder in (directory, directory / "old"):
        for path in folder.glob(f"worker-{worker}*"):
            if found := name.fullmatch(path.name):
                rotations[path] = int(found["before"] or found["after"] or 0)
    return sorted(rotations, key=rotations.__getitem__, reverse=True)


# -- pickles ----------------------------------------------------------------------------------
# Searching a pickle for a name is far quicker than searching the values for references.

RAY_CLIENT_MARK = b"ray.util.client.common"
"""The module that defines Ray Client's object references and actor handles, as named in pickles."""


_Reduce = Callable[[Any], tuple[Any, ...] | None]

_reducers: dict[_Reduce, None] = {}
_sends_annotations = ContextVar("paxos_ray sends annotations", default=False)


@uses_private_ray(_PASS_SOURCE)
def add_reducer(reduce: _Reduce) -> None:
    """Make Ray pickle values with `reduce`, or with their annotations where it returns None.

    Ray's public serializers are not consulted for functions. Subclasses of Ray's pickler, which
    serialize state, are unaffected.
    """
    _patch_pickler()
    _reducers[reduce] = None


@uses_private_ray("send a class with its annotations")
def send_annotations() -> None:
    """Make Ray pickle classes and functions with their annotations in the current context."""
    _sends_annotations.set(True)
    _patch_pickler()


def _patch_pickler() -> None:
    from ray.cloudpickle import CloudPickler

    def wrap(usual: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
        def reducer_override(self: Any, value: Any) -> Any:
            if type(self) is not CloudPickler or not (_reducers or _sends_annotations.get()):
                return usual(self, value)
            for reduce in _reducers:
                if reduced := reduce(value):
                    return reduced
            return reduce_annotated(MethodType(usual, self), value)

        return reducer_override

    replace(CloudPickler, "reducer_override", wrap)


@uses_private_ray("share classes with Ray tasks", _skip)
def share_cloudpickle() -> None:
    """Use Ray's copy of cloudpickle for the island's responses.

    Ray sends classes to tasks with its own cloudpickle. Responses must use the same one, or a task
    could not catch exceptions defined in its own module.
    """
    from ray import cloudpickle

    reducer.use_cloudpickle(cloudpickle)


def is_serializing_value() -> bool:
    """Return whether Ray is pickling an argument or object in this thread, not a function.

    Only an argument may record which step passed it, because Ray pickles a function once for all of
    its tasks.
    """
    modules = (frame.f_globals.get("__name__") for frame, _ in walk_stack(None))
    return "ray._private.serialization" in modules
