"""The islands that cases share, and what can happen to a whole island.

Each class has an `observer`: the test's own handle to the island, with a separate session.
"""

import os
import signal
import uuid
from contextlib import ExitStack, suppress
from functools import cached_property

import ray

import paxos_ray
from paxos_ray import testing
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.wire.settings import DEPUTY
from tests.embedding.owners import Programs
from tests.modes import program
from tests.modes.callers import ProgramCaller
from tests.modes.styles import BLOCKING
from tests.modes.tallies import GROUP, deploy_tallies
from tests.support.gateways import SECRET, Gateways, disconnect
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S, await_status, is_whole, until
from tests.support.suspend import suspend

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))


class CallerPrograms(Programs):
    """Starts programs that can import the tests."""

    def __init__(self, folder, **variables):
        super().__init__(folder)
        self._variables = variables

    def start(self, *arguments):
        paths = filter(None, [ROOT, os.environ.get("PYTHONPATH")])
        variables = {**os.environ, "PYTHONPATH": python_path(*paths), **self._variables}
        return super().start(*arguments, env=variables)


class Site:
    def __init__(self):
        self.name = f"modes-{uuid.uuid4().hex[:8]}"
        self.cleanup = ExitStack()
        self._outage = ExitStack()
        self._quota = ExitStack()

    def fill(self):
        self.observer.set_quota(1, timeout_s=SOON_S)
        self._quota.callback(self._remove_quota)
        until(self._is_full)
        until(self._are_actors_full)

    def make_space(self):
        self._quota.close()

    def resume(self):
        """End a freeze, or start the island again."""
        self._outage.close()

    def repair(self):
        self.resume()
        self.make_space()

    def close(self):
        self.cleanup.close()

    def _remove_quota(self):
        self.observer.set_quota(None, timeout_s=SOON_S)
        until(lambda: not self._is_full())
        until(lambda: not self._are_actors_full())

    def _is_full(self):
        return _is_rejected(self.observer.list("probes").append, None)

    def _are_actors_full(self):
        """Hosts learn that the island is full slightly later than its objects do."""
        return _is_rejected(self.observer.actors(GROUP)[uuid.uuid4().hex].add)

    def _suspend(self, pid):
        self._outage.callback(os.kill, pid, signal.SIGCONT)
        suspend(pid)


def _is_rejected(method, *arguments):
    try:
        method(*arguments, timeout_s=SOON_S)
    except paxos_ray.IslandFull:
        return True
    return False


class RaySite(Site):
    """A stored island on Ray with three citizens, and a gateway."""

    def __init__(self, folder, cluster):
        super().__init__()
        self.cluster = cluster
        self._folder = folder
        self.observer = paxos_ray.launch(self.name, storage=folder / "state")
        self.cleanup.callback(self.observer.shutdown)
        deploy_tallies(self.observer)
        self.drivers = self.cleanup.enter_context(CallerPrograms(folder))
        self.clients = self.cleanup.enter_context(CallerPrograms(folder, PAXOS_RAY_SECRET=SECRET))

    @cached_property
    def url(self):
        gateways = self.cleanup.enter_context(Gateways(self._folder))
        return gateways.start("--address", self.cluster, island=self.name).url

    def freeze(self):
        """Suspend the citizens and both relays, but not the hosts or the gateway."""
        pids = self._pids()
        self._outage.callback(self._await_recovery)
        for pid in pids:
            self._suspend(pid)

    def stop(self):
        """Freeze the island now, and kill it in `resume`, because Ray restarts it immediately."""
        pids = self._pids()
        self._outage.callback(self._await_recovery)
        for pid in pids:
            self._outage.callback(os.kill, pid, signal.SIGKILL)
            suspend(pid)

    def _pids(self):
        status = self._await_whole()
        pids = [deputy.__ray_call__.remote(lambda _: os.getpid()) for deputy in self._deputies()]
        citizens = [citizen.pid for citizen in status.citizens]
        # The deputy stops first and continues last, so that it does not act for the coordinator.
        return [*ray.get(pids, timeout=SOON_S), status.coordinator_pid, *citizens]

    def _deputies(self):
        return actors_of(self.name, DEPUTY).values()

    def _await_whole(self):
        return await_status(
            self.observer, lambda status: is_whole(status) and status.coordinator.deputy_node_id
        )

    def _await_recovery(self):
        def is_writable():
            with suppress(paxos_ray.NoQuorum):
                return not self._is_full()

        until(is_writable)
        self._await_whole()


class FolderSite(Site):
    """An embedded island. Its `worker` is a caller, which only some cases give commands."""

    def __init__(self, folder, style=BLOCKING):
        super().__init__()
        self.storage = folder / "state"
        self.programs = self.cleanup.enter_context(CallerPrograms(folder))
        self.worker = ProgramCaller(style, self.programs, program.WORKER, self.name, self.storage)
        self.cleanup.callback(self.worker.close)

    @cached_property
    def observer(self):
        self.worker.connect()
        self.cleanup.callback(disconnect, str(self.storage))
        return paxos_ray.attach(self.name, storage=self.storage)

    def freeze(self):
        self._suspend(self.worker.pid)

    def stop(self):
        self.worker.exit()
        self._outage.callback(self.worker.connect)
        self._outage.callback(self.worker.retry)


class LocalSite(Site):
    """A test island."""

    def __init__(self):
        super().__init__()
        self.observer = self.cleanup.enter_context(testing.island(self.name))
        deploy_tallies(self.observer)

    def freeze(self):
        self._outage.enter_context(self.observer.without_quorum())
