"""Deploys a durable actor class and waits for its hosts. See `IslandActors.actors`.

Deployment has three stages. First, the class is described and checked for mistakes that can be
found without a host. Next, anything that differs from the store is written: the application's
files, the deployment computed by `plans`, the limits and the host count. Finally, the program waits
until hosts are running the deployment or one of them rejects it.

Several copies of a program often start concurrently, with no lock between them. Instead, each write
is a compare-and-swap: it names the version it replaces, and the store rejects it if another program
got there first. The second stage then restarts and usually finds nothing left to write.
"""

import secrets
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, cast

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.actors import HOSTS_TIMEOUT_S, Actors, serves_current_code
from paxos_ray.durable.calling.descriptions import about
from paxos_ray.durable.calling.port import call_store, note_use
from paxos_ray.durable.code.code_reader import unwrap
from paxos_ray.durable.code.program_code import ProgramCode
from paxos_ray.durable.code.program_hosts import ProgramHosts, SharedEnvironment
from paxos_ray.durable.code.ray_features import ray_feature_warnings
from paxos_ray.durable.data.deployment_fields import (
    Code,
    Deployment,
    required_variables_of,
    source_of,
)
from paxos_ray.durable.deploy import plans
from paxos_ray.durable.deploy.class_warnings import (
    field_warnings,
    pickle_warnings,
    warn,
    warn_of_dotenv,
)
from paxos_ray.durable.deploy.code_choice import Described
from paxos_ray.durable.deploy.environment import (
    portable_options,
    required_after,
    with_environment,
    with_variables,
)
from paxos_ray.durable.deploy.plans import DeployRequest, Group, PassedArguments, Plan, read_group
from paxos_ray.durable.deploy.settings import (
    DEFAULT_HOSTS,
    checked_settings,
    default_hosts,
    warn_of_shorter_times,
    with_class_options,
    with_inherited_times,
)
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import ALL_SUMMARIES, Store, change_of, query_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.machines.actors.turns.hosts import StoredDeployment
from paxos_ray.machines.errors import AlreadyDeployed, InvalidClass, IslandHeld
from paxos_ray.machines.user_code.applications import (
    VERSION_PACKAGE,
    is_importing_stored_version,
    refuse_in_import,
)
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import OutcomeUnknown

_HELD = (
    "the island is held after its restore, so that it does not repeat the original's payments or "
    "emails. To let it run, pass hold=False to embed, or call island.release() before you pass a "
    "class. To only read the actors, omit the class and use `inspect`"
)


def deploy(
    client: Client,
    name: str,
    wanted: DeployRequest,
    limit_s: float | None,
    progress: bool | None,
    plan: Plan | None = None,
) -> Actors[Any]:
    """Deploy a class and settings as the group `name`, unless they are already current.

    If `plan` is given, its files and migrations are deployed even if the files on disk have since
    changed.
    """
    refuse_in_import("island.actors with a class")
    cls, _ = unwrap(wanted.cls)
    if cls.__module__.startswith(VERSION_PACKAGE) or is_importing_stored_version():
        return _without_deploying(client, name, cls)
    own_hosts = plans.program_hosts(client, cls)
    if own_hosts is None:
        return _Deployer(client, name, wanted, plan).deploy(limit_s, progress)
    with own_hosts.deploying(name):
        try:
            deployer = _Deployer(client, name, wanted.as_latest(), plan)
            # Threads start immediately, so a default spinner would only flash on each reload.
            return deployer.deploy(limit_s, bool(progress))
        except IslandHeld:
            raise IslandHeld(_HELD) from None


def _without_deploying(client: Client, name: str, cls: type) -> Actors[Any]:
    """Return the existing group to a pinned run that passes a class from its old version."""
    if read_group(client, name) is None:
        raise InvalidClass(
            f"a run that is pinned to an earlier version cannot deploy {cls.__qualname__}: deploy "
            f"the actors {name!r} from your program"
        )
    return Actors(client, name)


class _Deployer:
    """One call to `deploy`. Raises `InvalidArgument` for invalid settings."""

    def __init__(self, client: Client, name: str, wanted: DeployRequest, plan: Plan | None) -> None:
        cls, class_options = unwrap(wanted.cls)
        ray_options = with_class_options(wanted.settings["ray_options"], class_options)
        ray_options = portable_options(client, ray_options)
        settings = checked_settings({**wanted.settings, "ray_options": ray_options})
        self._client = client
        self._name = name
        self._plan = plan
        self._given_class = wanted.cls  # with its `@ray.remote` options
        self._wanted = wanted._replace(cls=cls, settings=settings)
        self._ray_options: Mapping[str, Any] = ray_options or {}
        self._own_hosts = plans.program_hosts(client, cls)
        """The hosts, if they are threads in this program that run the live class."""
        client.link.hosts.check_options(self._ray_options)

    def deploy(self, limit_s: float | None, progress: bool | None) -> Actors[Any]:
        client = self._client
        name = self._name
        before = read_group(client, name)
        code, files = self._describe(before, limit_s)
        with home.set(client):
            arguments = PassedArguments.of(self._wanted, code)
        migrations = self._wanted.migrations
        is_intended = self._plan is not None or (migrations.downgrade and not migrations.is_implied)
        if before is not None and not is_intended:
            arguments.check(name, before.id, is_embedded=self._own_hosts is not None)
        variables = self._variables_of_hosts(before)
        # `.env` files are not deployed, so hosts on a cluster do not get their variables.
        may_lack_dotenv = files is not None and client.link.hosts.environments is not None
        had_source = before is not None and source_of(before.deployment) is not None
        if may_lack_dotenv and not had_source:
            warn_of_dotenv(name, variables)
        cls = self._wanted.cls
        if files is None:
            with home.set(client):
                warn(name, pickle_warnings(cls, code, None if self._own_hosts else variables))
        warn(name, field_warnings(cls))
        warn(name, ray_feature_warnings(self._given_class))

        deadline = Deadline(HOSTS_TIMEOUT_S if limit_s is None else limit_s)
        while True:
            # Another program may win the race, possibly with the same code.
            with suppress(AlreadyDeployed, OutcomeUnknown), self._variable_lock():
                written = self._write(code, files, deadline)
                break

        actors: Actors[Any] = Actors(client, name)
        try:
            self._await_hosts(
                actors, before, written, deadline, progress, has_default_limit=limit_s is None
            )
        except InvalidClass:  # a host rejected the deployment
            if may_lack_dotenv and had_source:  # a release may need a new setting
                warn_of_dotenv(name, variables)
            if before is not None:
                self._undo_scaling(before.summary)
            raise
        described = about(client, name, fresh=True)  # so that handles see the new methods
        if self._plan is None:  # the `deploy` command keeps no handle, and has its own check
            arguments.remember(described["id"])
        return actors

    # -- describing the class -------------------------------------------------------------------

    def _describe(self, group: Group | None, limit_s: float | None) -> Described:
        if self._plan is not None:
            return Described(self._plan.code, self._plan.files)
        passed = self._passed_code()
        if passed is not None and group is not None and self._is_repeated(passed, group):
            return Described(passed.code)  # describing it again would be slow
        return plans.describe(self._client, self._name, group, self._wanted, limit_s)

    def _passed_code(self) -> ProgramCode | None:
        """Return the code that this program last passed for the group on an embedded island."""
        return None if self._own_hosts is None else self._own_hosts.passed_code(self._name)

    def _is_repeated(self, passed: ProgramCode, group: Group) -> bool:
        """Return whether the program is passing the group's current pickled class again."""
        wanted = self._wanted
        if wanted.source or group.deployment["fingerprint"] != passed.code["fingerprint"]:
            return False
        with home.set(self._client):
            return passed.is_repeated_by(wanted.cls, wanted.args, wanted.kwargs)

    def _variables_of_hosts(self, group: Group | None) -> set[str]:
        """Return the names of the environment variables that hosts are known to get.

        They come from this program's job, `ray_options`, and this or an earlier deployment.
        """
        environments = self._client.link.hosts.environments
        of_job = None if environments is None else environments.own().runtime_env
        names: set[str] = set()
        for runtime_env in (of_job, self._ray_options.get("runtime_env")):
            if isinstance(runtime_env, Mapping):
                names.update(runtime_env.get("env_vars") or ())
        current = None if group is None else group.deployment
        names.update(required_after(current, self._wanted.variable_values, reset=False))
        return names

    # -- writing to the store -------------------------------------------------------------------

    def _write(self, code: Code, files: SourceFiles | None, deadline: Deadline) -> tuple[int, bool]:
        """Write whatever differs from the store.

        Returns the group's version, and whether its deployment or host count changed. Raises
        `AlreadyDeployed` if another program deployed in the meantime.
        """
        client = self._client
        name = self._name
        wanted = self._wanted
        group = read_group(client, name)
        if group is not None:
            passed = self._passed_code()
            # Otherwise the fingerprint is already set.
            if passed is None or code is not passed.code:
                code = plans.with_stored_fingerprint(client, group.deployment, wanted, code)
            if plans.keeps_newer_code(group.deployment, wanted, code):
                plans.warn_of_outdated(name, wanted.cls.__qualname__)
                return group.version, False
        new = self._new_deployment(group, code, deadline)
        hosts = self._new_number_of_hosts(group)
        self._set_variables(new or (group.deployment if group else {}))
        if new is not None and files is not None:
            from paxos_ray.durable.source.transfer import upload

            upload(client, name, files)  # first, since a full island rejects it
        self._offer_code(code)
        # Declare limits before the code that needs them, unless the group does not exist yet.
        if group is not None:
            self._declare_limits()
        version = 0 if group is None else group.version
        if new is not None:
            version = self._store_deployment(group, new, hosts)
        if group is None:
            self._declare_limits()
        if hosts is not None:
            self._scale(hosts, is_declared=True)
        return version, new is not None or hosts is not None

    def _new_deployment(
        self, group: Group | None, code: Code, deadline: Deadline
    ) -> Deployment | None:
        """Return the deployment to store, with the hosts' environment, or None if unchanged."""
        client = self._client
        name = self._name
        wanted = self._wanted
        current = None if group is None else group.deployment
        if self._plan is not None and self._plan.current == current:
            new = self._plan.new
        else:
            new = plans.successor(client, group, wanted, code)
        adopt = wanted.adopt_environment
        variables = None if wanted.variables is None else wanted.variables.values
        if wanted.keeps_environment:
            new = with_variables(client, name, current, new, variables or {}, adopt, deadline)
        else:
            new = with_environment(client, name, current, new, variables, adopt, deadline)
        if group is None:
            return new
        if new is None and group.summary.get("is_refused"):
            # Hosts rejected this exact deployment, but their nodes may have been fixed since. A new
            # version has no error yet, so its hosts start immediately.
            new = {**group.deployment, "generation": group.deployment["generation"] + 1}
        if new is None:
            return None
        return with_inherited_times(new, group.summary, wanted.deployed_settings)

    def _new_number_of_hosts(self, group: Group | None) -> int | None:
        """Return the requested host count, or None if it is the count already *declared*.

        This way, passing the same count on every start does not undo an operator's `scale`.
        """
        hosts: int | None = self._wanted.settings.get("hosts")
        return None if group is not None and hosts == group.summary["declared"] else hosts

    def _store_deployment(self, group: Group | None, new: Deployment, hosts: int | None) -> int:
        """Store the deployment and return the new version.

        Raises `AlreadyDeployed` if the group has changed since it was read.
        """
        id = secrets.token_hex(4) if group is None else group.id
        replaced = 0 if group is None else group.version
        if hosts is None:
            hosts = self._undeclared_hosts(group, new)
        stored = cast(StoredDeployment, new)
        change = change_of(self._name, Store.deploy, id, replaced, stored, hosts)
        return call_store(self._client, change, TIMEOUT_S)

    def _undeclared_hosts(self, group: Group | None, new: Deployment) -> int:
        """Return the host count for a deployment that does not change the declared one."""
        if group is not None:
            summary = group.summary
            is_default = not summary["declared"] and summary["wanted"] == DEFAULT_HOSTS
            if not is_default or new["ray_digest"] == group.deployment["ray_digest"]:
                return summary["wanted"]
        return default_hosts(self._client, self._ray_options, is_new=group is None)

    def _variable_lock(self) -> AbstractContextManager[object]:
        """Return the lock to hold from `_set_variables` until the group exists."""
        hosts = self._client.link.hosts
        if isinstance(hosts, SharedEnvironment) and self._wanted.variable_values:
            return hosts.variables.deploy_lock
        return nullcontext()

    def _set_variables(self, deployment: Mapping[str, Any]) -> None:
        """Set the env file variables in this process if the hosts run in it as threads.

        Raises `InvalidArgument` if another group needs a different value.
        """
        hosts = self._client.link.hosts
        if not isinstance(hosts, SharedEnvironment):
            return
        values = self._wanted.variable_values
        if values:
            groups = call_store(self._client, ALL_SUMMARIES, TIMEOUT_S)
            hosts.variables.assign(self._name, values, groups)
        # A test island's deployments do not list their variables.
        if isinstance(self._client.link.hosts, ProgramHosts) or self._wanted.adopt_environment:
            hosts.variables.require(self._name, {*required_variables_of(deployment), *values})

    def _offer_code(self, code: Code) -> None:
        """Make any in-process hosts run the live class instead of a copy."""
        if self._own_hosts is None:
            return
        wanted = self._wanted
        program = self._passed_code()  # reused if the program passes the same code
        is_same = program is not None and (
            program.code is code
            or (source_of(code) is not None and (program.cls, program.code) == (wanted.cls, code))
        )
        if program is None or not is_same:
            with home.set(self._client):
                program = ProgramCode(wanted.cls, wanted.args, wanted.kwargs, code)
        self._own_hosts.offer_code(self._name, program)

    def _declare_limits(self) -> None:
        if (limits := self._wanted.limits) is not None:
            change = limits.operation(self._name, is_declared=True)
            call_store(self._client, change, TIMEOUT_S)

    def _scale(self, hosts: int, is_declared: bool) -> None:
        call_store(self._client, change_of(self._name, Store.scale, hosts, is_declared), TIMEOUT_S)

    # -- waiting for hosts ----------------------------------------------------------------------

    def _await_hosts(
        self,
        actors: Actors[Any],
        before: Group | None,
        written: tuple[int, bool],
        deadline: Deadline,
        progress: bool | None,
        has_default_limit: bool,
    ) -> None:
        """Wait until hosts are running the deployment. Raises `InvalidClass` if they reject it."""
        version, has_changed = written
        if self._own_hosts is None:
            note_use(self._client, self._name)
        elif not self._own_hosts.start_version(self._name, version):
            # The hosts start later, for example once the program defines what open runs need.
            return
        elif outdated := self._own_hosts.hosts_with_other_class(self._name, version):
            call_store(self._client, change_of(self._name, Store.dismiss, outdated), TIMEOUT_S)
            has_changed = True

        def is_done(summary: Summary) -> bool:
            # If the program has changed nothing, it does not have to wait for missing or replaced
            # hosts.
            return summary["settled"] or (not has_changed and serves_current_code(summary))

        untried: set[str] = set()
        if self._own_hosts is not None and before is not None and before.version == version:
            if before.summary["error"] is not None:  # it may be an earlier program's
                untried = {host.id for host in hosts_in(before.summary) if not host.node}
        summary = actors.await_hosts(
            is_done, version, deadline, progress, has_default_limit, untried
        )
        warn_of_shorter_times(self._name, summary, self._wanted.settings)

    def _undo_scaling(self, before: Summary) -> None:
        """Revert a rejected deployment's host count, unless the group has changed since."""
        hosts = self._wanted.settings.get("hosts")
        if hosts is None:
            return
        summary = call_store(self._client, query_of(self._name, Store.summary), TIMEOUT_S)
        is_as_left = summary["version"] == before["version"] and summary["wanted"] == hosts
        if is_as_left and hosts != before["declared"]:
            # The first call restores the count that programs declared. The second restores the
            # count that an operator may have set since. The undeclared state cannot be restored,
            # because the store does not accept 0.
            self._scale(before["declared"] or before["wanted"], is_declared=True)
            self._scale(before["wanted"], is_declared=False)
