"""Routes the calls of handles that `attach` returned for a folder or a gateway.

Applications often create these handles at import time: before the worker starts, before a web
server forks, and before a test creates its island. A handle therefore contains no connection. Its
`RoutingClient` picks the real client each time it is used."""

import atexit
import threading
from contextlib import suppress
from contextvars import Context
from typing import Any, Literal, cast, override

from paxos_ray.client import program_end
from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandClient, IslandId, gateway_checks, home, home_client
from paxos_ray.embedding.unfit_processes import reject_gevent
from paxos_ray.island.island import embedded_islands
from paxos_ray.local.stand_ins import DEFAULT_NAME, stand_in_for, test_islands
from paxos_ray.machines.classes.running_method import outside_workflow, refuse_nested_call
from paxos_ray.released_names import keep_names
from paxos_ray.remote_clients.attached_proxy import AttachedProxy, Target, outage_timeouts_s
from paxos_ray.remote_clients.folder_proxy import FolderProxy
from paxos_ray.retry import Deadline
from paxos_ray.storage.paths import is_same
from paxos_ray.system.fork_safety import ForkStep, module_lock, on_fork
from paxos_ray.wire.addresses import is_gateway
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.signing import Credentials

EXIT_TIMEOUT_S = 5.0
"""How long an exiting program waits for its pending calls."""

_clients: dict[Target, RoutingClient] = {}
_proxies: dict[Target, AttachedProxy] = {}
_inherited: list[AttachedProxy] = []  # keeps their finalizers from running in a forked child
_lock = module_lock(globals(), "_lock", threading.RLock)


class RoutingClient(IslandClient):
    """Delegates to the right `Client` for a folder or a gateway.

    That is the client of a test island, of the island embedded in this process, or of the
    connection to the worker or gateway.
    """

    def __init__(self, target: Target) -> None:
        self.island = target.name
        self.target = target
        self._proxy: AttachedProxy | None = None
        self._test_client: Client | None = None
        self._embedded: tuple[object, Client | None] = None, None
        if is_gateway(target.location):
            gateway_checks[IslandId(target.name, target.location)] = self._client_if_serving

    @property
    @override
    def island_id(self) -> IslandId:  # type: ignore[override]  # nobody assigns to it
        with suppress(NotAdmitted):  # the first call raises it
            if (local := self._local_client()) is not None:
                return local.island_id
        return IslandId(self.island, self.target.location)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # introspection must not connect
            raise AttributeError(name)
        return getattr(self._current(), name)

    def __reduce__(self) -> tuple[Any, ...]:
        own = home.get()
        if own is not None and own.island_id == self.island_id:
            return home_client, ()
        return folder_client, tuple(self.target)

    def is_reusable(self) -> bool:
        """Return whether `attach` can reuse this client for new handles."""
        if self._test_client is not None:
            return not self._test_client.closed
        if self._proxy is None or self._proxy.is_replaceable:
            return True
        self._proxy.check_new_worker()
        return self._proxy.running

    def _current(self) -> Client:
        if (local := self._local_client()) is not None:
            return local
        proxy = self._proxy
        if proxy is None or proxy.is_replaceable:
            proxy = self._connect()
        return proxy.client

    def _client_if_serving(self, own: IslandId) -> Client | Literal[False] | None:
        client = self._current()
        return self._proxy is not None and self._proxy.serves(own) and client

    def _local_client(self) -> Client | None:
        own = self._embedded_client() if embedded_islands else None
        if test_islands:
            test_island = stand_in_for(self.island)
            if test_island is None and own is None:
                test_island = stand_in_for(None) or stand_in_for(DEFAULT_NAME)
            if test_island is not None:
                self._test_client = test_island._client  # noqa: SLF001
                return self._test_client
        if own is not None:
            return own
        return self._test_client  # a thread that outlives its test must not reach the folder

    def _embedded_client(self) -> Client | None:
        registration = embedded_islands.get(self.island)
        cached_for, client = self._embedded
        if registration is not cached_for:
            client = None if registration is None else _find_embedded(self.target)
            self._embedded = registration, client
        return None if client is None or client.closed else client

    def _connect(self) -> AttachedProxy:
        with outside_workflow():  # it may send messages to its own island through a gateway
            refuse_nested_call(self.island)
        reject_gevent("attach")  # gunicorn patches its workers after --preload
        with _lock:
            if not _proxies:
                program_end.prepare_child_exit()
            proxy = _proxies.get(self.target)
            if proxy is None or not proxy.running:
                proxy = _proxies[self.target] = Context().run(_new_proxy, self.target)
            self._proxy = proxy
        return proxy


def client_for(target: Target, timeout_s: float | None = None) -> Client:
    """Return this process's client for a folder or a gateway."""
    if timeout_s is not None:
        outage_timeouts_s[target] = timeout_s
    known = _clients.get(target)
    if known is None or not known.is_reusable():
        with _lock:
            if _clients.get(target) is known:
                _clients[target] = RoutingClient(target)
    return cast("Client", _clients[target])


def folder_client(
    name: str, location: str, credentials: Credentials, timeout_s: float | None = None
) -> Client:
    """Return the client of an unpickled handle, also for a gateway. Pickles call this by name."""
    return client_for(Target(name, location, credentials), timeout_s)


def _new_proxy(target: Target) -> AttachedProxy:
    if not is_gateway(target.location):
        return FolderProxy(target, folder_client)
    from paxos_ray.remote_clients.gateway_proxy import GatewayProxy

    return GatewayProxy(target, folder_client)


def _find_embedded(target: Target) -> Client | None:
    """Return the worker's own client if this process is the worker. Raises `NotAdmitted`."""
    from paxos_ray.embedding.running import live_islands  # imports most of the citizen code

    for running in live_islands.copy():
        if running.has_started and is_same(str(running.ownership.directory), target.location):
            proof = target.credentials.sign("attach", b"")
            running.server.credentials.introductory.verify("attach", proof)
            return running.client
    return None


def _flush_all() -> None:
    deadline = Deadline(EXIT_TIMEOUT_S)
    for proxy in _proxies.copy().values():
        proxy.flush(deadline)


def _end_sessions() -> None:
    for proxy in _proxies.copy().values():
        proxy.end_session()


def _leave_to_parent() -> None:
    while _proxies:
        _, proxy = _proxies.popitem()
        _inherited.append(proxy)
        proxy.orphan()


program_end.flush_hooks.append(_flush_all)
program_end.end_hooks.append(_end_sessions)
program_end.hooks.append(_flush_all)
atexit.register(_end_sessions)  # runs after the next one, so daemon threads do not notice
atexit.register(program_end.begin)  # runs before the event loop's exit handler
on_fork(ForkStep.CLIENTS, in_child=_leave_to_parent)

keep_names(__name__)
RoutingClient.__name__ = "FolderClient"  # the digest of a step's argument contains this name
