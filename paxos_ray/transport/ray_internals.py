"""Every use of something that Ray does not make public, each with its reason.

A new release of Ray may break any of these. So each imports what it needs itself, and fails alone.
`tests/transport/test_ray_itself.py` tests the undocumented behaviour that the package relies on.
"""

from __future__ import annotations

import inspect
import json
import logging
import os
import re
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from functools import cache, lru_cache, partial, update_wrapper, wraps
from pathlib import Path
from traceback import walk_stack
from typing import Any, NamedTuple, TypeVar, cast

import ray
from ray.runtime_env import RuntimeEnv
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.machines.pickling import by_value
from paxos_ray.process_changes import replace
from paxos_ray.retry import Deadline
from paxos_ray.wire.ray_versions import unsupported_ray, uses_private_ray
from paxos_ray.wire.reports import RayAddress

T = TypeVar("T")

log = logging.getLogger("paxos_ray")


def _skip(*_: object) -> None:
    """The fallback of a use that the package can do without."""


# -- the connection ---------------------------------------------------------------------------


def without_auto_init(function: Callable[..., T]) -> Callable[..., T]:
    """A function of Ray without the wrapper that starts a cluster if there is no connection. A
    check before the call is not enough, as another thread may shut Ray down at any moment."""
    hooked = getattr(getattr(function, "__code__", None), "co_name", "") == "auto_init_wrapper"
    return getattr(function, "__wrapped__", function) if hooked else function


@uses_private_ray("end its sessions before Ray Client disconnects", _skip)
def wrap_shutdown(wrap: Callable[[Callable[..., None]], Callable[..., None]]) -> None:
    """Replace the functions that end the connection to Ray by `wrap(function)`. Ray has no hook
    that runs before a shutdown, and ends the process if a thread still waits in a call then."""
    ray.shutdown = wrap(ray.shutdown)
    from ray.util import client_connect

    # At the end of `with ray.init("ray://…")`, Ray calls only this.
    client_connect.disconnect = wrap(client_connect.disconnect)


@uses_private_ray("lock the first query of the cluster", _skip)
def lock_first_query() -> None:
    """Ray 2.49 opens its connection for `ray.nodes` and the like at their first call, without a
    lock. If a second thread uses that connection before it is open, Ray aborts the process."""
    from ray._private.state import state

    lock, shared = threading.Lock(), cast("Any", state)
    if connect := getattr(shared, "_check_connected", None):  # later releases have a lock

        def locked() -> None:
            with lock:
                connect()

        shared._check_connected = locked  # noqa: SLF001


lock_first_query()


@uses_private_ray("recognise Ray Client", lambda: False)
def has_ray_client() -> bool:
    """Whether this process is connected by Ray Client. No public function says that."""
    from ray.util import client

    return bool(client.ray.is_connected())


@uses_private_ray("recognise several connections by Ray Client", lambda: True)
def has_default_ray_client() -> bool:
    """Whether this thread uses the connection of Ray Client that all threads share, if any."""
    from ray.util import client

    return bool(client.ray.is_default())


@uses_private_ray("tell connections by Ray Client apart", _skip)
def ray_client_id() -> str | None:
    """The id of this process's connection by Ray Client; None if it has none. Handles of an earlier
    connection are useless, and nothing public tells two connections apart."""
    from ray.util import client

    worker = client.ray.get_context().client_worker
    return None if worker is None else str(worker._client_id)  # noqa: SLF001


# -- actors and processes ---------------------------------------------------------------------


@uses_private_ray("tune the garbage collector of a citizen", lambda: False)
def is_ray_worker() -> bool:
    """Whether this is a worker process of Ray. No public function says that."""
    mode: object = ray.get_runtime_context().worker.mode
    return mode == ray.WORKER_MODE


_REGISTRATION_S = 1.0


def _printed_id(handle: Any) -> str:
    text = repr(vars(handle).get("actor", handle))  # a `Peer` has a handle
    if found := re.search(r"([0-9a-f]{16,})\)$", text):
        return found[1]
    raise unsupported_ray("tell actors apart", f"{text} shows no id")


@uses_private_ray("read the id of an actor directly", _printed_id)
def actor_id(handle: Any) -> str:
    """The id of an actor, in hex. Ray's errors name a dead actor by it, but a handle has no public
    attribute for it."""
    hex_id: str = handle._actor_id.hex()  # noqa: SLF001
    return hex_id


@uses_private_ray("recognise the actors of an earlier cluster", lambda _: True)
def is_known_actor(handle: Any) -> bool:
    """Whether this cluster has a record of the actor. Calls of any other wait for ever, and Ray's
    public list of actors needs the dashboard."""
    from ray._private.state import actors

    return bool(actors(actor_id(handle)))


@uses_private_ray("warn of actors that are not detached", lambda _: True)
def is_detached_actor(handle: Any) -> bool:
    """Whether an actor has `lifetime="detached"`, which its handle does not show. Ray registers an
    actor without a name in the background, so this waits a moment for its record."""
    from ray._private.state import actors

    deadline = Deadline(_REGISTRATION_S)
    while not (record := actors(actor_id(handle))) and not deadline.expired:
        time.sleep(_REGISTRATION_S / 100)
    return bool(record and record["IsDetached"])


@uses_private_ray("recognise the coordinator of an old release", _skip)
def function_runner(handle: Any) -> Callable[..., Any] | None:
    """The `remote` of the method that Ray adds to every actor; None if it has none. That method
    calls a function in the actor's process, whatever the actor's class is."""
    remote: Callable[..., Any] = handle.__ray_call__.remote
    return remote


class _NoActor:
    _actor_id = b""


NO_ACTOR: Any = _NoActor()
"""Takes the place of an actor that was not looked up yet. No actor has its `actor_id`."""


@uses_private_ray("end a session together with its actor", _skip)
def current_actor() -> Any | None:
    """The instance of the actor that this process runs; None if it runs none. Ray's runtime context
    gives only a handle, and a shutdown hook must be set on the class."""
    worker = ray._private.worker.global_worker  # noqa: SLF001
    return worker.actors.get(worker.actor_id)


def replace_exit_actor(replacement: Callable[[], None]) -> None:
    """Replace `ray.actor.exit_actor` in this process. Catching its exception is not enough: it has
    told the worker to end by then. The replacement takes its name, so it is pickled as Ray's."""
    ray.actor.exit_actor = update_wrapper(replacement, ray.actor.exit_actor)


@uses_private_ray("end a session together with its task", lambda: "")
def process_title() -> str:
    """The title of this process, as `ps` lists it: `ray::name()` while a task runs, and `ray::IDLE`
    between tasks. Nothing else tells another thread that a task has returned."""
    raylet: Any = ray._raylet  # noqa: SLF001
    return str(raylet.getproctitle())


@uses_private_ray("probe a process whose interpreter is blocked", _skip)
def own_address() -> RayAddress | None:
    """The address of this process's gRPC port, for `probes`; None if Ray does not give it. Ray
    shows it only as the owner of an object."""
    try:
        from ray.core.generated import common_pb2

        messages: Any = common_pb2  # type checkers do not know its types, created at import
        address = messages.Address()
        address.ParseFromString(ray.put(None).owner_address())
        return (str(address.ip_address), int(address.port)) if address.port else None
    except (ImportError, AttributeError, TypeError):
        raise  # the decorator names the tested versions
    except Exception as error:  # noqa: BLE001 - the island works without the port
        log.warning("cannot get this process's port from Ray: %s", error)
        return None


def copy_method_options(method: Callable[..., Any], wrapper: Callable[..., Any]) -> None:
    """Give `wrapper` the options of `@ray.method`, which Ray keeps in the function's attributes."""
    wrapper.__dict__.update(method.__dict__)


@uses_private_ray("leave the nodes that are drained", dict)
def draining_nodes() -> Mapping[str, int]:
    """The nodes that are about to be removed, so that processes can leave them in time. Each id has
    its deadline in milliseconds since 1970, or 0 without one. `ray.nodes` does not show that. Empty
    under Ray Client, which cannot ask."""
    from ray._private.state import state

    return {} if has_ray_client() else state.get_draining_nodes()


HEAD_RESOURCE = "node:__internal_head__"
"""The resource that only the head node has. Nothing else in `ray.nodes` marks it."""


# -- resources --------------------------------------------------------------------------------

Resources = dict[str, float]

_GCS_TIMEOUT_S = 30

NOMINAL_RESOURCE = "node:__internal_implicit_resource_paxos_ray"
"""Every node has one unit of each resource with this prefix, without declaring it. An actor needs
some resource, or Ray puts it on a random node."""


@uses_private_ray("keep a restarted coordinator off spot nodes", lambda: False)
def _has_fallbacks() -> bool:
    from ray._common.ray_option_utils import actor_options

    return "fallback_strategy" in actor_options


HAS_FALLBACKS = _has_fallbacks()
"""Whether an actor can have several label selectors, which Ray tries in order. 2.49 lacks that."""


@uses_private_ray("avoid busy nodes", partial(NodeAffinitySchedulingStrategy, soft=True))
def spilling_affinity(node: str) -> Any:
    """The scheduling strategy for this node, or another one if it is gone or has no room. With the
    public arguments, an actor waits for a busy node however many others are free."""
    return NodeAffinitySchedulingStrategy(node, soft=True, _spill_on_unavailable=True)


@cache
@uses_private_ray("recognise all accelerators", lambda: frozenset({"GPU", "TPU"}))
def accelerator_names() -> frozenset[str]:
    """The names of the resources that are accelerators, such as `GPU` and `TPU`."""
    from ray._private.accelerators import get_all_accelerator_resource_names

    return frozenset(get_all_accelerator_resource_names())


@uses_private_ray("see the free resources of nodes", dict)
def free_resources() -> dict[str, Resources]:
    """The resources of each node that are not reserved. The public function has only their sum.
    Empty under Ray Client, which cannot ask."""
    from ray._private.state import state

    return {} if has_ray_client() else state.available_resources_per_node()


class ActorRecord(NamedTuple):
    """The `resources` that an actor asks for, its `node`, and the `address` of its process's gRPC
    port, once it has a process. It `is_unsubmitted` until its creator has asked for that.
    `labels` is its label selector, and `group` its placement group."""

    resources: Resources
    node: str
    address: RayAddress | None
    is_unsubmitted: bool = False
    labels: Mapping[str, str] = {}
    group: PlacementGroup | None = None


class Demand(NamedTuple):
    """Requests that wait for these `resources`, and select nodes by the `labels` of these names.
    They are feasible if some node could serve them when it is empty."""

    resources: Resources
    labels: set[str]
    is_feasible: bool


class ResourceUsage(NamedTuple):
    """The `free` resources of each node that is not being drained, and the requests that are
    `queued` until others free theirs."""

    free: dict[str, Resources]
    queued: list[Resources]


def _gcs_client() -> Any:
    worker: Any = ray._private.worker.global_worker  # noqa: SLF001
    return worker.gcs_client


@uses_private_ray("see where an actor runs, or why it waits", lambda _: ActorRecord({}, "", None))
async def actor_record(handle: Any) -> ActorRecord:
    """Ray's record of an actor that may be unable to answer. The public one needs the dashboard."""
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
    return ActorRecord(resources, place.node_id.hex(), address, is_unsubmitted, labels, group)


@uses_private_ray("move the coordinator off a slow node")
async def reserved_by_actors(node: str, resource: str) -> float:
    """How much of a resource the actors on a node have. Ray's figures lack `NOMINAL_RESOURCE`."""
    ask = _gcs_client().async_get_all_actor_info
    found = await ask(actor_state_name="ALIVE", timeout=_GCS_TIMEOUT_S)
    here = [actor for actor in found.values() if actor.address.node_id.hex() == node]
    return float(sum(actor.required_resources.get(resource, 0.0) for actor in here))


def task_options(remote: Any) -> Mapping[str, Any]:
    """The options of the Ray task of which this is the `remote`; empty for anything else. They
    name its placement group, in which it would wait for ever if that was removed."""
    code = getattr(remote, "__code__", None)
    if code is None or getattr(remote, "__globals__", {}).get("__name__") != "ray.remote_function":
        return {}
    cells = dict(zip(code.co_freevars, remote.__closure__ or (), strict=True))
    if "updated_options" in cells:  # it comes from `options`
        return cast(Mapping[str, Any], cells["updated_options"].cell_contents)
    return getattr(cells["self"].cell_contents, "_default_options", {}) if "self" in cells else {}


@uses_private_ray("make room for a process", lambda: ResourceUsage({}, []))
def resource_usage() -> ResourceUsage:
    """The figures of Ray's autoscaler. Nothing public tells an actor that waits for resources from
    one that has them, and waits for its `runtime_env`."""
    usage = _gcs_client().get_all_resource_usage(timeout=_GCS_TIMEOUT_S).resource_usage_data
    free, leaving = free_resources(), draining_nodes()
    demands = usage.resource_load_by_shape.resource_demands
    return ResourceUsage(
        {node: resources for node, resources in free.items() if node not in leaving},
        [dict(demand.shape) for demand in demands if demand.num_ready_requests_queued],
    )


@uses_private_ray("see which resources are missing", list)
def waiting_demands() -> list[Demand]:
    """The demands that `ray status` lists. No public function returns them."""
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
    """Upload a local `working_dir` and `py_modules` to the cluster, and replace them by their URIs.
    Ray does that only for a job, in `ray.init`. It keeps them for ten minutes at least."""
    from ray._private.runtime_env.py_modules import upload_py_modules_if_needed
    from ray._private.runtime_env.working_dir import upload_working_dir_if_needed

    uploads: list[Any] = [upload_py_modules_if_needed, upload_working_dir_if_needed]
    with tempfile.TemporaryDirectory() as scratch_dir:
        for upload in uploads:
            options: dict[str, Any] = {"scratch_dir": scratch_dir}
            if "include_gitignore" in inspect.signature(upload).parameters:  # not in Ray 2.49
                ignores = os.environ.get("RAY_RUNTIME_ENV_IGNORE_GITIGNORE")
                options["include_gitignore"] = ignores != "1"
            inspect.signature(upload).bind(runtime_env, **options)
            try:
                runtime_env = upload(runtime_env, **options)
            except TypeError as error:  # the signature fits, so a field has the wrong type
                raise ValueError(str(error)) from None
    return runtime_env


@uses_private_ray(_PASS_SOURCE)
def pin_package(uri: str, archive: bytes, duration_s: int) -> None:
    """Keep a zip file in Ray's control service for at least this time. Ray itself keeps one only
    for a job or a detached actor."""
    _gcs_client().pin_runtime_env_uri(uri, duration_s)
    if not _gcs_client().internal_kv_exists(uri.encode(), None):
        _gcs_client().internal_kv_put(uri.encode(), archive, True, None)


@uses_private_ray(_PASS_SOURCE)
def read_package(uri: str) -> bytes:
    """The zip file of `pin_package`. Raises `FileNotFoundError`."""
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
"""Names the setup hook of a worker. The public field of a `runtime_env` works only for a job."""


@uses_private_ray(_PASS_SOURCE)
def run_setup_hook(hook: str) -> None:
    """Call the hook with this value of `SETUP_HOOK_VARIABLE`. Raises `RuntimeError`."""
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
    """Let a function choose the `runtime_env` of each task and actor that this process starts.
    Otherwise, those of a library could only inherit that of the process."""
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
    """A worker gives each remote function and class the `__module__` that it has had in the caller.
    From now on, this one passes that name through `rename`."""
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
# Ray's public way to read them needs the dashboard.

FIRST_LINE = b":job_id:"
ACTOR_LINE = b":actor_name:"
OWN_LINES = FIRST_LINE, ACTOR_LINE, b":task_name:"
"""The beginnings of the lines that Ray adds to a worker's files: at its start, when it becomes an
actor, and before a task."""

TEXT_RECORD_START = re.compile(rb"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3}\t")
"""The beginning of a record with `ray.LoggingConfig(encoding="TEXT")`."""


@uses_private_ray("find log files")
def log_directory() -> Path:
    """The directory of Ray's logs on this process's node."""
    node: Any = ray._private.worker._global_node  # noqa: SLF001
    return Path(node.get_logs_dir_path())


def worker_log_files(directory: Path, worker: str, pid: int, stream: str) -> list[Path]:
    """The files with the `stream` "out" or "err" of the worker whose id begins with `worker`, the
    oldest first. Ray may move those of a dead worker to `old`."""
    # The number of a rotated file stands before or after its suffix.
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

OBJECT_REF_MARK = b"\x8c\x18_object_ref_deserializer"
"""Part of every pickle that contains an ObjectRef, if made by Ray's cloudpickle: the name of a
function of Ray's, as pickles encode it."""

RAY_CLIENT_MARK = b"ray.util.client.common"
"""The module of Ray Client's object references and actor handles, as pickles name it."""


@uses_private_ray(_PASS_SOURCE)
def add_reducer(reduce: Callable[[Any], tuple[Any, ...] | None]) -> None:
    """Let Ray pickle a value as `reduce` says, unless that returns None. Ray's public serializers
    are not asked about functions. Subclasses of its pickler, which write states, stay as they are.
    """
    from ray.cloudpickle import CloudPickler

    def wrap(usual: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
        def reducer_override(self: Any, value: Any) -> Any:
            return (type(self) is CloudPickler and reduce(value)) or usual(self, value)

        return reducer_override

    replace(CloudPickler, "reducer_override", wrap)


@uses_private_ray("share classes with Ray tasks", _skip)
def share_cloudpickle() -> None:
    """Ray sends tasks their classes with its own cloudpickle. An island's answers must use the same
    one, or a task could not catch the exceptions of its own module."""
    from ray import cloudpickle

    by_value.use(cloudpickle)


def is_serializing_value() -> bool:
    """Whether Ray is pickling an argument or an object in this thread, and not a function. Only an
    argument may say which step has passed it: Ray pickles a function once for all its tasks."""
    modules = (frame.f_globals.get("__name__") for frame, _ in walk_stack(None))
    return "ray._private.serialization" in modules
