"""Plans, checks and deploys a release for the `deploy` command."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from paxos_ray.durable.actors import HOSTS_TIMEOUT_S, Actors
from paxos_ray.durable.checking.api import RunCheck, check_deployment
from paxos_ray.durable.code.migrations import GivenMigrations
from paxos_ray.durable.data.deployment_fields import (
    ExplicitCreation,
    group_arguments,
    required_variables_of,
    source_of,
)
from paxos_ray.durable.deploy.deploying import deploy
from paxos_ray.durable.deploy.env_files import Variables
from paxos_ray.durable.deploy.environment import changed_parts, required_after
from paxos_ray.durable.deploy.plans import DeployRequest, plan_of, read_group
from paxos_ray.durable.inspection import load_without_code
from paxos_ray.durable.island_actors import IslandActors, Migrations
from paxos_ray.durable.source.options import Source
from paxos_ray.durable.source.sharing import sharing_of
from paxos_ray.durable.source.transfer import list_files
from paxos_ray.machines.errors import AlreadyDeployed
from paxos_ray.machines.user_code.imports.module_names import ModuleNames
from paxos_ray.machines.values.checks import text
from paxos_ray.retry import Deadline


class FileChanges(NamedTuple):
    """The sorted names of the files that differ between a release and the current code."""

    added: list[str]
    changed: list[str]
    removed: list[str]


class Target:
    """A group as it is before a release. The group does not have to exist yet."""

    def __init__(self, island: IslandActors, name: str) -> None:
        self.client = island._client  # noqa: SLF001 - internal to this package
        self.name = text("the name of actors", name)
        self.group = read_group(self.client, name)
        self._record = None if self.group is None else source_of(self.group.deployment)

    @property
    def source(self) -> Source:
        """The current deployment's source options."""
        record = self._record
        return Source(record.include, record.exclude, record.shared) if record else Source()

    def file_digests(self) -> dict[str, str]:
        """Return the current files' digests by name. Empty for pickled code."""
        return list_files(self.client, self.name, self._record.digest) if self._record else {}

    def dropped_arguments(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], auto_create: bool
    ) -> list[str]:
        """Return the positions and names of the constructor arguments that would be dropped."""
        if self.group is None:
            return []
        current = self.group.deployment
        stored_args, stored_kwargs = load_without_code(current["arguments"], current)
        if [getattr(each, "__name__", "") for each in stored_args] == [ExplicitCreation.__name__]:
            return ["--no-auto-create"] if auto_create else []
        numbers = range(len(args) + 1, len(stored_args) + 1)
        return [*map(str, numbers), *sorted(stored_kwargs.keys() - kwargs.keys())]


class Release:
    """A planned source deployment, with the options and errors of `Island.actors`.

    `variables` are added to the hosts' environment, or replace it if `resets_environment` is set.
    Only `deploy` changes the island.
    """

    def __init__(
        self,
        target: Target,
        cls: Any,
        *,
        source: Source,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        auto_create: bool,
        migrate: Migrations | None,
        correction: bool,
        downgrade: bool,
        hosts: int | None,
        variables: Variables,
        resets_environment: bool,
        limit_s: float | None,
    ) -> None:
        self._target = target
        self._limit_s = limit_s
        self._wanted = DeployRequest(
            cls,
            group_arguments(args, kwargs, auto_create),
            kwargs,
            GivenMigrations.checked(migrate, correction, downgrade),
            downgrade,
            adopt_environment=resets_environment,
            settings={"hosts": hosts, "ray_options": None},
            source=source,
            variables=variables,
            keeps_environment=True,
        )
        client = target.client
        group = target.group
        self._plan = plan_of(client, target.name, group, self._wanted, limit_s)
        self.is_outdated = self._plan.is_outdated
        """Whether the current code superseded this code, which therefore would not be deployed."""
        current = None if group is None else group.deployment
        deadline = Deadline(HOSTS_TIMEOUT_S if limit_s is None else limit_s)
        self.environment = changed_parts(
            client, target.name, current, variables.values, resets_environment, deadline
        )
        """The names of the host environment parts that change."""
        is_scaled = group is not None and hosts not in (None, group.summary["declared"])
        required = required_after(current, variables.values, resets_environment)
        has_processes = client.link.hosts.environments is not None
        has_other_names = has_processes and required != required_variables_of(current or {})
        has_new_environment = bool(self.environment) or has_other_names
        is_retried = group is not None and group.summary.get("is_refused", False)
        has_new_hosts = is_scaled or is_retried
        self.has_changes = self._plan.new is not None or has_new_environment or has_new_hosts

    def files(self) -> FileChanges:
        """Compare the release's files with the current ones."""
        assert self._plan.files is not None
        old = self._target.file_digests()
        new = self._plan.files.digests
        return FileChanges(
            added=sorted(new.keys() - old.keys()),
            changed=sorted(name for name in new.keys() & old.keys() if new[name] != old[name]),
            removed=sorted(old.keys() - new.keys()),
        )

    def shared_imports(self) -> list[str]:
        """Return the modules that are shared because a shared module imports them, sorted."""
        record = source_of(self._plan.code)
        assert record is not None and self._plan.files is not None
        return sorted(sharing_of(record, ModuleNames(self._plan.files.contents)).shared)

    def check(self) -> RunCheck | None:
        """Return the result of `check_runs`, or None if the group is new or keeps its code."""
        target = self._target
        if target.group is None or self._plan.new is None:
            return None
        actors: Actors[Any] = Actors(target.client, target.name)
        return check_deployment(actors, target.group.after(self._plan), self._limit_s, None)

    def deploy(self) -> int:
        """Deploy exactly the files that were listed and checked, and wait for the hosts.

        Returns the group's version. Raises `AlreadyDeployed` if the group ends up with different
        code.
        """
        target = self._target
        deploy(target.client, target.name, self._wanted, self._limit_s, None, self._plan)
        group = read_group(target.client, target.name)
        if group is None or group.deployment["fingerprint"] != self._plan.code["fingerprint"]:
            raise AlreadyDeployed(
                f"the actors {target.name!r} do not have the code that was checked: another "
                "program deployed them in the meantime"
            )
        return group.version
