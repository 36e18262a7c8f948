"""An embedded island that stands in for a test island.

Its handle, citizen, files and hosts are real, but its clock is frozen until `advance`, so no test
races a timer.
"""

from functools import partial
from itertools import count
from pathlib import Path
from typing import Any
from unittest import mock

import paxos_ray
from paxos_ray.durable.runtime.service import HostService
from paxos_ray.island.island import Island, embedded_islands
from paxos_ray.machines.values.checks import milliseconds
from paxos_ray.testing.local.hosts import WatchedHosts
from paxos_ray.testing.local.island import _step_names
from paxos_ray.testing.local.service import LocalService
from tests.support.embedded_clock import FrozenClock, FrozenServer


class EmbeddedIslands:
    """One test's islands, stored in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._made: list[Island] = []

    def island(self, name: str = "test", *, replay: bool = True, **options: Any) -> Any:
        """Stand in for `testing.island`. Real hosts do not replay runs to check them."""
        names = (name + "_" * number for number in count())
        name = next(each for each in names if each not in embedded_islands)
        storage = self._folder / str(len(self._made))
        with mock.patch("paxos_ray.citizen.state.TimeoutClock", FrozenClock):
            island: Any = paxos_ray.embed(name, storage=storage, **options)
        island._running.server.has_real_time = island._client.link.has_real_time = False
        self._made.append(island)
        hosts = _Hosts(island._running)
        island.advance = hosts.advance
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


class _Service(LocalService):
    """Adapts a real host for `WatchedHosts`."""

    _is_killed = False
    full = HostService.full

    def __init__(self, service: HostService, task: Any) -> None:
        self._real = service
        self._task = task
        self.deadlines = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def kill(self) -> None:
        self._real._has_joined = False
        super().kill()


class _Hosts(WatchedHosts):
    """Waits for the real hosts of a running island, and kills them."""

    def __init__(self, running: Any) -> None:
        self._real = running.hosts
        self._server: Any = FrozenServer(running.server)
        self._shown: dict[HostService, _Service] = {}
        self.unheard_errors = []
        self._undos_due_ms = []

    def advance(self, ms: Any, *, hanging: Any = ()) -> None:
        self._server.advance(milliseconds("ms", ms), partial(self.settle, _step_names(hanging)))

    def kill(self) -> None:
        self._server.note_sessions()
        super().kill()

    def _is_settled(self, client: Any, hanging: Any) -> bool:
        """Unlike a test island, a citizen applies a write some time after it was sent."""
        server = self._server
        top = server.top
        if not (server.is_idle and super()._is_settled(client, hanging)):
            return False
        return server.is_idle and server.top == top

    @property
    def _client(self) -> Any:
        return self._real._client

    @property
    def _services(self) -> Any:
        tasks, services = self._real._tasks, self._real._services
        self._shown = shown = {
            each: self._shown.get(each) or _Service(each, tasks.get(id))
            for id, each in services.items()
        }
        return {id: shown[each] for id, each in services.items()}
