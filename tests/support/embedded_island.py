"""An embedded island in place of a test island. Its handle is the real one, with those methods of a
test island that need no frozen clock."""

from __future__ import annotations

from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import paxos_ray
from paxos_ray.durable.runtime.service import HostService
from paxos_ray.island.island import Island, embedded_islands
from paxos_ray.machines import encode_pass
from paxos_ray.testing.local.hosts import WatchedHosts
from paxos_ray.testing.local.island import _step_names
from paxos_ray.testing.local.service import LocalService


class EmbeddedIslands:
    """The islands of one test, which lie in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._made: list[Island] = []

    def island(self, name: str = "test", *, replay: bool = True, **options: Any) -> Any:
        """See `testing.island`. No real host replays a run to check it."""
        names = (name + "_" * number for number in count())
        name = next(each for each in names if each not in embedded_islands)
        storage = self._folder / str(len(self._made))
        island: Any = paxos_ray.embed(name, storage=storage, **options)
        self._made.append(island)
        hosts = _Hosts(island._running)
        island.advance = partial(_advance, hosts)
        island.kill_hosts = hosts.kill
        island.another_client = lambda: Island(name, island._running.new_client())
        island.__class__ = type("Island", (_EndsWithBlock, type(island)), {})
        return island

    def close(self) -> None:
        for island in self._made:
            island.shutdown()


class _EndsWithBlock:
    def __enter__(self) -> Any:
        return self

    def __exit__(self: Any, *_: object) -> None:
        self.shutdown()


def _advance(hosts: _Hosts, ms: int, *, hanging: Any = ()) -> None:
    assert ms == 0, "this test needs the frozen clock: see tests/support/embedded.py"
    hosts.settle(_step_names(hanging))
    while hosts._server.has_work_due():
        hosts._server.call("write", (encode_pass(),)).wait()
        hosts.settle(_step_names(hanging))


class _Server:
    """The parts of a `LocalServer` with which `WatchedHosts` waits."""

    def __init__(self, running: Any) -> None:
        self._server = running.server
        self._state = running.server.citizen.state

    def __getattr__(self, name: str) -> Any:
        return getattr(self._server, name)

    @property
    def top(self) -> Any:
        return self._state.applied_log.replica.applied

    def has_work_due(self) -> bool:
        """Whether the next entry will deliver a message or continue other work."""
        with self._state.lock:
            replica = self._state.applied_log.replica
            return (due := replica.due()) is not None and due <= replica.last_stamp + 1

    def query(self, name: str, method: str, *arguments: Any) -> Any:
        with self._state.lock:
            return self._state.applied_log.replica.query(name, method, arguments)


class _Service(LocalService):
    """Shows `WatchedHosts` a real host. Its steps time out by the real clock."""

    _is_killed = False
    deadlines: Any = {}  # noqa: RUF012 - it stays empty
    full = HostService.full

    def __init__(self, service: HostService, task: Any) -> None:
        self._real = service
        self._task = task

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def kill(self) -> None:
        self._real._has_joined = False
        super().kill()

    def _end_late_steps(self, now_ms: int) -> None:
        pass


class _Hosts(WatchedHosts):
    """Waits for the real hosts of a running island, and kills them."""

    def __init__(self, running: Any) -> None:
        self._real = running.hosts
        self._server: Any = _Server(running)
        self.unheard_errors = []

    @property
    def _client(self) -> Any:
        return self._real._client

    @property
    def _services(self) -> Any:
        real = self._real
        return {id: _Service(each, real._tasks.get(id)) for id, each in real._services.items()}
