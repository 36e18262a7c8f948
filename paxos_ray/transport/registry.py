"""This process's clients: one per island incarnation and Ray connection."""

import contextlib
import threading
import time
from functools import partial
from typing import Any, cast

from paxos_ray.client import program_end
from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandId
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.retry import Deadline
from paxos_ray.system.fork_safety import ForkStep, module_lock, on_fork
from paxos_ray.transport import ray_shutdown, task_waits
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.lookup import coordinator_of, identified
from paxos_ray.transport.older_releases import refuse_older_island
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import connection_id
from paxos_ray.transport.ray_internals import NO_ACTOR, actor_id
from paxos_ray.transport.worker_process import in_worker, when_actor_ends
from paxos_ray.wire.errors import ProcessForked, RayNotInitialised
from paxos_ray.wire.signing import Credentials

_POLL_INTERVAL_S = 0.002

_clients: dict[tuple[str, Credentials, str], Client] = {}
_lock = module_lock(globals(), "_lock", threading.RLock)
"""Protects `_clients`. Never held during calls to Ray or an island, which may be slow.

The lock is reentrant because the garbage collector may run a finalizer that unpickles a handle.
"""


def client(island: str, credentials: Credentials, launched: Any | None = None) -> Client:
    """Get or create this process's client for the island that currently has this name.

    `launched` is the coordinator of an island that was just created with these credentials.

    Raises `NoCoordinator` if no island has the name. May also raise `RayNotInitialised`,
    `NotAdmitted` or `TimedOut`.
    """
    refuse_nested_call(island)
    connection = connection_id()
    key = (island, credentials, connection)
    present = _clients.get(key)
    if launched is None and present is not None and present.fresh:
        return _for_caller(present)
    coordinator = coordinator_of(island) if launched is None else launched
    if present is not None and _serves(present, coordinator):
        present.answered_at = time.monotonic()  # Ray has just confirmed the coordinator
        return _for_caller(present)
    if launched is None:
        peer = identified(island, coordinator, credentials)
    else:
        peer = Peer(launched, credentials)
    for earlier in _clients_of(island, connection) if peer.credentials.root else ():
        if not earlier.closed and not _serves(earlier, peer.actor):
            earlier.switch_to(peer.actor, peer.credentials.root)
    rooted_key = (island, peer.credentials, connection)
    with _lock:
        present = _clients.get(rooted_key)
        if present is None or not _serves(present, peer.actor):
            present = _new_client(RayLink(island, peer, reopen=connect))
        _clients[rooted_key] = _clients[key] = present
    return _for_caller(present)


def has_client(island: str) -> bool:
    """Return whether this process uses an island with this name. May raise `RayNotInitialised`."""
    return bool(_clients_of(island, connection_id()))


def connect(island: str, credentials: Credentials) -> Client:
    """Return this process's client for the island that `credentials` belongs to.

    This runs when a handle is unpickled, possibly in the thread where Ray receives all responses,
    so it makes no remote calls. The coordinator is looked up before the first call, which raises
    `IslandShutDown` if no island has the name, or `IslandReplaced` if a different island does.

    If this process is not connected to Ray, that error is also deferred to the first call. Nobody
    would see it here: a `multiprocessing` process that cannot unpickle its task simply exits.
    """
    try:
        return _connected(island, credentials)
    except RayNotInitialised, ProcessForked:
        return cast(Client, _Unconnected(island, credentials))


class _Unconnected:
    """A placeholder that resolves to a client on first use.

    If it cannot, it raises `RayNotInitialised` or `ProcessForked`.
    """

    def __init__(self, island: str, credentials: Credentials) -> None:
        self.island = island
        self.island_id = IslandId(island)
        self._credentials = credentials
        self._client: Client | None = None

    def __getattr__(self, name: str) -> Any:
        if self._client is None:
            refuse_nested_call(self.island)  # a large object's process has no Ray connection
            self._client = _connected(self.island, self._credentials)
        return getattr(self._client, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return connect, (self.island, self._credentials)


def _connected(island: str, credentials: Credentials) -> Client:
    key = (island, credentials, connection_id())
    with _lock:
        present = _clients.get(key)
        if present is None or present.closed:
            peer = Peer(NO_ACTOR, credentials)
            present = _new_client(RayLink(island, peer, known=False, reopen=connect))
            _clients[key] = present
    return _for_caller(present)


def _new_client(link: RayLink) -> Client:
    program_end.prepare_child_exit()
    return Client(link, refuse_older=partial(refuse_older_island, link))


def _for_caller(present: Client) -> Client:
    if not in_worker() or when_actor_ends(ray_shutdown.leave):
        return present
    task_waits.enable()
    with _lock:
        return present.reference_for_task()


def _serves(present: Client, coordinator: Any) -> bool:
    """Return whether a client is open and uses the given coordinator."""
    return not present.closed and actor_id(present.coordinator) == actor_id(coordinator)


def _clients_of(island: str, connection: str) -> list[Client]:
    with _lock:
        matching = [
            each for key, each in _clients.items() if (key[0], key[2]) == (island, connection)
        ]
    return list(dict.fromkeys(matching))


def _end_sessions(deadline: Deadline) -> None:
    """End the sessions of this process's clients and close them before `deadline`.

    This releases their locks and leases immediately. Pending operations get up to half of the time,
    so that they can be applied before their session ends.
    """
    with _lock:
        known = list(dict.fromkeys(_clients.values()))
    clients = [client for client in known if not client.closed]
    drain = Deadline(deadline.left_s() / 2)
    while not drain.expired and any(client.writing for client in clients):
        time.sleep(_POLL_INTERVAL_S)
    answers = [client.end_session() for client in clients]
    for answer in answers:
        if answer is not None:
            with contextlib.suppress(Exception):
                answer.result(deadline.left_s())
    for client in clients:
        client.close(ray_shutdown.shut_down())


def _leave_to_parent() -> None:
    """In a forked child, make all calls of the inherited clients fail."""
    error = ray_shutdown.call_error()
    if error is not None:
        for each in dict.fromkeys(_clients.values()):
            each.orphan(error)


program_end.end_hooks.append(ray_shutdown.leave)
ray_shutdown.hooks.append(_end_sessions)
on_fork(ForkStep.CLIENTS, in_child=_leave_to_parent)
