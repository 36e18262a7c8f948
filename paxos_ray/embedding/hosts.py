"""The hosts of an embedded island.

Hosts on Ray read their views every second. Here their supervisor can see whether the state has
changed at all, so it makes that one check for all of them, and idle hosts stay asleep."""

import threading
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple, override

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.steps import is_in_step
from paxos_ray.durable.calling.port import lazy_hosts
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.runtime.program_stop import program_stops
from paxos_ray.embedding.command_calls import Stage
from paxos_ray.embedding.edit_checks import EditChecks, RepeatedChecks
from paxos_ray.embedding.group_starts import GroupStarts, Use
from paxos_ray.embedding.ray_use import HostsWithRay
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.embedding.step_threads import StepThreads
from paxos_ray.embedding.unfit_processes import may_become_reloader
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.machines.context import current_context
from paxos_ray.system import real_time
from paxos_ray.system.process_changes import Hold

if TYPE_CHECKING:
    from paxos_ray.durable.code.program_code import ProgramCode
    from paxos_ray.durable.data.deployment_fields import Deployed
    from paxos_ray.durable.runtime.service import HostService

IDLE_VIEW_INTERVAL_S = 300.0
"""How often a host wakes up while the island does not change, to free its idle callers."""


class _Load(NamedTuple):
    """The group version that a host loaded. `code` is None if it loaded stored code."""

    group: str
    version: int
    code: ProgramCode | None


class _Required(NamedTuple):
    """The environment variables that one version of a group requires."""

    version: int
    names: list[str]


class EmbeddedHosts(HostsWithRay, ProgramHosts):
    """The `Hosts` of an embedded island.

    `group_starts` explains when a group's hosts start. The public methods are thread-safe and do
    not block.
    """

    restart_delays_s = 0.5, 30.0

    def __init__(self, server: EmbeddedServer, new_client: Callable[[], Client]) -> None:
        republic = server.citizen.state.identity.republic
        super().__init__(server, new_client, StepThreads(republic, new_client))
        self._state = server.citizen.state
        self._groups: dict[str, Summary] = {}
        self._groups_token: object = None  # the `change_token` before `_groups` was read
        self._refreshed_token: object = None
        self._refresh_at = 0.0
        self.starts = GroupStarts()
        self._required: dict[str, _Required] = {}  # keyed by dormant group
        self._edit_checks = EditChecks(
            new_client, lambda group: group in self.starts.started, lambda: server.running
        )
        self._passed: dict[str, ProgramCode] = {}  # keyed by group
        self._offered: dict[str, ProgramCode] = {}  # keyed by group
        self._loads: dict[str, _Load] = {}  # keyed by host ID
        self._compared: set[tuple[str, str]] = set()  # (group, source digest)
        self._compare_lock = threading.Lock()
        self._repeated_checks = RepeatedChecks()
        server.lifetime.callback(self._repeated_checks.close)
        lazy_hosts[self] = self._note_use
        server.lifetime.callback(lazy_hosts.pop, self, None)

    def record_use(self, group: str, use: Use) -> None:
        """Note that a caller needs a group."""
        if group not in self.starts.started:
            is_new = self.starts.note_use(group, use)
            if is_new:
                self.supervise()

    def stage_of(self, group: str) -> Stage:
        """Return what a caller of this group can expect. The group does not have to exist."""
        if self.starts.may_pass_class(group):
            return Stage.EXPECTED
        if not self.starts.awaits_program(group):
            return Stage.READY
        if self._groups_token is None:  # nothing has needed the list of groups yet
            self.supervise()
            return Stage.DORMANT
        summary = self._groups.get(group)
        return Stage.READY if summary is None or summary.get("held") else Stage.DORMANT

    def start_all(self) -> None:
        """Start the hosts of all groups."""
        self.starts.want_all()
        self.supervise()

    @property
    def are_resting(self) -> bool:
        """Whether no host is running a turn or a step."""
        return all(service.is_resting for service in self._services.values())

    @override
    @contextmanager
    def deploying(self, group: str) -> Iterator[None]:
        try:
            with self.starts.deploying(group):
                yield
        finally:
            self._offered.pop(group, None)
            self.supervise()

    @override
    def offer_code(self, group: str, code: ProgramCode) -> None:
        self._offered[group] = code

    @override
    def start_version(self, group: str, version: int) -> bool:
        if (code := self._offered.get(group)) is not None:  # unless another thread was faster
            self._passed[group] = code
            self._edit_checks.request(group, version, code)
            if self.starts.is_dormant(group) and may_become_reloader():
                self.starts.postpone(group, lambda: False)  # its child would repeat the steps
                return False
            if self.starts.is_dormant(group) and code.undefined_names():
                self.starts.postpone(group, lambda: not code.undefined_names())
                return False
        self.starts.note_written(group, version)
        self.supervise()
        return True

    @override
    def repeat_check(self, key: Hashable, check: Callable[[], None]) -> None:
        self._repeated_checks.add(key, check)

    @override
    def passed_code(self, group: str) -> ProgramCode | None:
        return self._passed.get(group)

    @override
    def code_for(self, group: str, deployment: Deployed) -> ProgramCode | None:
        known = self._offered.get(group), self._passed.get(group)
        return next((code for code in known if code and code.is_of(deployment)), None)

    @override
    def hosts_with_other_class(self, group: str, version: int) -> list[str]:
        return [
            id
            for id, load in self._loads.copy().items()
            if (load.group, load.version) == (group, version)
            if load.code is not self._passed.get(group)
        ]

    def _note_use(self, group: str) -> None:
        if group not in self.starts.started:
            is_by_actor = current_context.get() is not None or is_in_step()
            self.record_use(group, Use.INDIRECT if is_by_actor else Use.PROGRAM)

    @override
    async def _read_groups(self, client: Client) -> dict[str, Summary]:
        from paxos_ray.durable.calling.port import ask_island
        from paxos_ray.durable.data.deployment_fields import required_variables_of

        token = self._state.applied_log.replica.change_token
        self._refresh_hosts(token)
        if token != self._groups_token:
            self._groups = await super()._read_groups(client)
            self._groups_token = token
        groups = self._groups
        required = {}
        for name in groups.keys() - self.starts.started:
            known = self._required.get(name)
            if known is None or known.version != groups[name]["version"]:
                query = query_of(name, Store.deployment, ["environment", "required_variables"])
                names = required_variables_of(await ask_island(client, query))
                known = _Required(groups[name]["version"], names)
            required[name] = known
        self._required = required
        return groups

    def _refresh_hosts(self, token: object) -> None:
        """Wake the hosts if the state changed, and during and after program shutdown."""
        stop = program_stops.get(self)
        if stop is not None and (stop.holds_failures or stop.is_draining):
            token = object()
        now = real_time.monotonic()
        if token != self._refreshed_token and now >= self._refresh_at:
            self._refreshed_token = token
            self._refresh_at = now + self.poll_interval_s / 2  # deployments cause many rounds
            for service in self._services.values():
                service.refresh()

    @override
    def _wanted_hosts(self, groups: Mapping[str, Summary]) -> dict[str, str]:
        for id in self._loads.keys() - self._tasks.keys():
            del self._loads[id]
        self.starts.forget_unknown(groups)
        for name, required in self._required.items():
            if not groups[name].get("held"):
                self.starts.start_if_used(name, self.variables.missing(name, required.names))
            if name in self.starts.started:
                self.variables.require_by_default(name, required.names)
        return {
            host.id: name
            for name, group in groups.items()
            for host in hosts_in(group)
            if self.starts.allows(name, host.version)
        }

    @override
    async def _load_service(
        self, client: Client, name: str, id: str, deployment: Deployed
    ) -> HostService:
        self._loads[id] = _Load(name, deployment["version"], self.code_for(name, deployment))
        # Loading runs user code, which must not block the whole program's calls.
        with Hold():  # the island may be shut down meanwhile
            if self._loads[id].code is None:
                await in_thread(self._compare_with_disk, client, name, deployment)
            service = await in_thread(self._new_service, client, name, id, deployment)
        service.host.view_interval_s = IDLE_VIEW_INTERVAL_S
        return service

    def _compare_with_disk(self, client: Client, name: str, deployment: Deployed) -> None:
        from paxos_ray.durable.data.deployment_fields import source_of
        from paxos_ray.embedding.stored_code import compare_with_disk

        source = source_of(deployment)
        with self._compare_lock:  # the group's other hosts need the result
            if source is not None and (name, source.digest) not in self._compared:
                compare_with_disk(client, name, source)
                self._compared.add((name, source.digest))
