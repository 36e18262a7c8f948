"""Computes how deploying a class would change a group. This module never writes.

A *deployment* is the record that hosts run a group from: its class's code, its migrations and its
settings. A program passes its class on every start, so usually nothing has changed. To find out,
the class is *described* as a `Code`, whose fingerprint is compared with those known to the group:

- If the code, migrations and settings match the current deployment, there is no new deployment.
- If the group ran the code earlier, the code is *outdated*. An old copy of the program must not
  undo a release, so the group keeps its newer code unless the program requests a downgrade.
- Otherwise there is a new deployment, the *successor* of the current one.

`deploying` stores the result. Run checks use it to test new code first.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Self, cast
from weakref import ref

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.code import deployment
from paxos_ray.durable.code.code_reader import digest_of, unwrap
from paxos_ray.durable.code.field_types import with_field_types
from paxos_ray.durable.code.migrations import GivenMigrations
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.data.deployment_fields import (
    Code,
    Deployed,
    Deployment,
    Migration,
    Withdrawn,
    is_explicit,
    source_of,
)
from paxos_ray.durable.deploy.class_checks import (
    refuse_bare_steps,
    refuse_changed_class_attributes,
    refuse_hidden_methods,
)
from paxos_ray.durable.deploy.class_warnings import loop_warnings, warn
from paxos_ray.durable.deploy.code_choice import CodeChoice, Described, checked_source
from paxos_ray.durable.deploy.env_files import Variables
from paxos_ray.durable.deploy.settings import checked_settings
from paxos_ray.durable.deploy.stored_secrets import (
    refuse_credentials,
    refuse_secret_arguments,
    refuse_secret_migrations,
)
from paxos_ray.durable.limits import GivenLimits
from paxos_ray.durable.source.options import Source
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.machines.classes.decorators import is_pinned
from paxos_ray.machines.errors import AlreadyDeployed, UnknownObject
from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.checks.early_variables import refuse_early_variables
from paxos_ray.machines.user_code.loader import was_sent
from paxos_ray.system import is_interactive
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

_OUTDATED = (
    "the actors %r have newer code than this program's %s, and keep it. To go back to this code, "
    "pass downgrade=True"
)


class DeployRequest(NamedTuple):
    """The arguments that a program passes to `IslandActors.actors`.

    Omitted `settings` are None until `checked_settings` removes them.
    """

    cls: Any
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    migrations: GivenMigrations
    downgrade: bool
    adopt_environment: bool
    settings: dict[str, Any]
    limits: GivenLimits | None = None
    source: bool | Source | None = None
    variables: Variables | None = None
    keeps_environment: bool = False
    """Whether the hosts keep their environment even with new code. See `with_variables`."""

    @property
    def deployed_settings(self) -> dict[str, Any]:
        """The settings that are part of a deployment. The host count changes independently."""
        return {name: value for name, value in self.settings.items() if name != "hosts"}

    @property
    def variable_values(self) -> Mapping[str, str]:
        """The environment variables that the program passes to the hosts."""
        return {} if self.variables is None else self.variables.values

    def as_latest(self) -> DeployRequest:
        """Return these arguments as an embedded island interprets them.

        An embedded island has only one program, so code is never outdated. Code that ran there
        before means that an edit was reverted.
        """
        migrations = self.migrations._replace(
            downgrade=True, is_implied=not self.downgrade, is_latest=True
        )
        return self._replace(downgrade=True, migrations=migrations)


class Plan(NamedTuple):
    """How deploying a class would change a group, excluding its hosts and their environment."""

    code: Code
    files: SourceFiles | None
    """The application's files, or None if the class is deployed as a pickle."""
    current: Deployment | None
    """The deployment that the plan is based on, or None for a new group."""
    new: Deployment | None
    """The next deployment, or None if nothing would change or the code is outdated."""
    is_outdated: bool


class Group(NamedTuple):
    """An actor group as recorded in its store."""

    id: str
    version: int
    deployment: Deployment
    summary: Summary

    def after(self, plan: Plan) -> Deployed:
        """Return the deployment that the hosts would run under `plan`."""
        version = self.version if plan.new is None else self.version + 1
        return cast(Deployed, {**(plan.new or self.deployment), "id": self.id, "version": version})


def read_group(client: Client, name: str) -> Group | None:
    """Return the group called `name`, or None if it does not exist."""
    try:
        fields: dict[str, Any] = dict(
            call_store(client, query_of(name, Store.deployment, []), TIMEOUT_S)
        )
        summary = call_store(client, query_of(name, Store.summary), TIMEOUT_S)
    except UnknownObject:
        return None
    id = fields.pop("id")
    version = fields.pop("version")
    return Group(id, version, cast(Deployment, fields), summary)


def planned(client: Client, name: str, wanted: DeployRequest) -> Deployed:
    """Return the deployment that `deploy` would give an existing group's hosts.

    Raises `UnknownObject` and the same errors as `deploy`.
    """
    if (group := read_group(client, name)) is None:
        raise UnknownObject(f"there are no durable actors named {name!r}")
    plan = plan_of(client, name, group, wanted, limit_s=None)
    if plan.is_outdated:
        warn_of_outdated(name, plan.code["class"])
    return group.after(plan)


def plan_of(
    client: Client, name: str, group: Group | None, wanted: DeployRequest, limit_s: float | None
) -> Plan:
    """Plan a deployment. `group` is None for a new group. Raises the same errors as `deploy`."""
    cls, _ = unwrap(wanted.cls)
    wanted = wanted._replace(cls=cls, settings=checked_settings(wanted.settings))
    if program_hosts(client, cls) is not None:
        wanted = wanted.as_latest()
    code, files = describe(client, name, group, wanted, limit_s)
    current = None if group is None else group.deployment
    if current is not None:
        code = with_stored_fingerprint(client, current, wanted, code)
        if keeps_newer_code(current, wanted, code):
            return Plan(code, files, current, None, is_outdated=True)
    return Plan(code, files, current, successor(client, group, wanted, code), is_outdated=False)


def program_hosts(client: Client, cls: type) -> ProgramHosts | None:
    """Return an embedded island's hosts if they will run this live class instead of a copy.

    Returns None on other islands, and for a class that is itself a stored copy, as in a pinned run.
    """
    hosts = client.link.hosts
    return hosts if isinstance(hosts, ProgramHosts) and not was_sent(cls) else None


def describe(
    client: Client, name: str, group: Group | None, wanted: DeployRequest, limit_s: float | None
) -> Described:
    """Return the class's code and application files, after the checks that need no host."""
    cls = wanted.cls
    current = None if group is None else group.deployment
    is_for_program = program_hosts(client, cls) is not None
    arguments = tuple(wanted.args), dict(wanted.kwargs)
    choice = CodeChoice(client, name, current, cls, *arguments, is_for_program)
    with home.set(client):
        code, files = described = choice.describe(checked_source(wanted.source))
    if files is None:
        return described
    from paxos_ray.durable.source.second_import import (
        check_second_import,
        unshared_models,
        warn_of_unshared_models,
    )

    warn(name, loop_warnings(cls))
    if wanted.variables is not None:
        _refuse_stored_variables(wanted.variables, files)
    source = source_of(code)
    is_known = current is not None and (
        source == source_of(current) or deployment.is_outdated(current, code)
    )
    # For pinned runs, hosts will later import these files alongside a newer version.
    if source and not is_known and any(map(is_pinned, deployment.functions_of(cls).values())):
        # A trial import could not embed the island and would slow down every reload.
        if is_for_program:
            warn_of_unshared_models(name, source, files)
        else:
            check_second_import(source, files, limit_s, wanted.variable_values)
    models = unshared_models(source, files) if source else []
    if models or (current is not None and "unshared_models" in current):
        return Described({**code, "unshared_models": {code["fingerprint"]: models}}, files)
    return described


def with_stored_fingerprint(
    client: Client, current: Deployment, wanted: DeployRequest, code: Code
) -> Code:
    """Return the code with the fingerprint that `current` uses or will use for it.

    Different releases compute the fingerprints of pickled classes differently, and an unchanged
    class must not count as new after an upgrade.
    """
    if source_of(code) is not None:
        return code
    with home.set(client):
        stored = deployment.stored_version(current, code, wanted.cls, wanted.args, wanted.kwargs)
    # These two fields have the fingerprint as their only key.
    if shapes := code.get("shapes"):
        code = {**code, "shapes": {stored: shapes[code["fingerprint"]]}}
    if handlers := code.get("on_failure"):
        code = {**code, "on_failure": {stored: handlers[code["fingerprint"]]}}
    return {**code, "fingerprint": stored}


def keeps_newer_code(current: Deployment, wanted: DeployRequest, code: Code) -> bool:
    """Return whether the code is outdated and will therefore not be deployed."""
    return not wanted.downgrade and deployment.is_outdated(current, code)


def warn_of_outdated(name: str, class_name: str) -> None:
    """Log that the group `name` keeps its newer code."""
    log.warning(_OUTDATED, name, class_name)


def successor(
    client: Client, group: Group | None, wanted: DeployRequest, code: Code
) -> Deployment | None:
    """Return a group's next deployment, or None if nothing would change.

    `group` is None for a new group.
    """
    current = None if group is None else group.deployment
    # Code that the group has run before must keep deploying, or its open runs would be stranded.
    known = () if current is None else (current["fingerprint"], *current["former"])
    is_new_code = code["fingerprint"] not in known
    if is_new_code:
        refuse_bare_steps(wanted.cls)
        refuse_hidden_methods(wanted.cls, () if current is None else current["methods"])
        refuse_changed_class_attributes(wanted.cls)
    failed_migrations = () if group is None else group.summary["failed migrations"]
    settings = wanted.deployed_settings
    with home.set(client):
        if is_new_code:
            # Another Python's fingerprints differ even for the same code.
            is_comparable = current is None or current["python"] == code["python"]
            stored = b"" if current is None or is_comparable else current["arguments"]
            refuse_secret_arguments(wanted.args, wanted.kwargs, stored)
            if source_of(code) is None:
                refuse_early_variables(wanted.cls, wanted.variable_values)
            earlier = None if is_comparable else current
            refuse_credentials(wanted.cls, code, wanted.variable_values, earlier)
        new = deployment.successor(
            current, wanted.cls, code, settings, wanted.migrations, failed_migrations
        )
        if new is not None and source_of(code) is None:
            functions = wanted.migrations.functions.values()
            pickles = _packed_migrations(new), _packed_migrations(current or {})
            refuse_secret_migrations(functions, wanted.variable_values, *pickles)
        if new is not None and is_new_code:
            new["guarded code"] = [*new.get("guarded code", ()), code["fingerprint"]]
        if client.level >= Feature.FIELD_TYPES:
            new = with_field_types(current, new, wanted.cls)
    return new


def _packed_migrations(fields: Mapping[str, Any]) -> bytes:
    withdrawn = [Withdrawn(*each).migration for each in fields.get("withdrawn migrations", ())]
    return b"".join(Migration(*each).packed for each in (*fields.get("migrations", ()), *withdrawn))


def _refuse_stored_variables(variables: Variables, files: SourceFiles) -> None:
    for name, content in files.contents.items():
        if content.strip() and content in variables.files:
            raise InvalidArgument(
                f"the env file is among the application's files, as {name}, so the island would "
                "store its values. Leave it out with Source(exclude=[...]) or --exclude"
            )


class PassedArguments(NamedTuple):
    """A class, the digests of its code with and without values, and that of its arguments.

    Stops a program that deploys one class twice, as if each deployment constructed one actor.
    """

    cls: ref[type]
    fingerprint: str
    outline: str
    digest: str | None
    """None if the group does not create actors automatically."""

    @classmethod
    def of(cls, wanted: DeployRequest, code: Code) -> Self:
        """Describe a request whose class has this `code`."""
        arguments = tuple(wanted.args), sorted(wanted.kwargs.items())
        digest = None if is_explicit(wanted.args) else digest_of(arguments, deep_classes=False)
        return cls(ref(wanted.cls), code["fingerprint"], code["outlines"][-1], digest)

    def remember(self, group_id: str) -> None:
        """Record that this process has deployed the group with these arguments."""
        _latest[group_id] = self

    def check(self, name: str, group_id: str, is_embedded: bool) -> None:
        """Raise `AlreadyDeployed` if only the arguments differ from this process's last ones.

        In a notebook or on an embedded island, that may be an edit, so it only logs a warning.
        """
        earlier = _latest.get(group_id, self)
        is_same = earlier.fingerprint == self.fingerprint or earlier.digest == self.digest
        if is_same or None in (earlier.digest, self.digest):
            return
        # The outline also covers the code in the arguments.
        if earlier.cls() is not self.cls() and earlier.outline != self.outline:
            return
        message = (
            f"this process has already deployed the actors {name!r} with the same code and other "
            "constructor arguments. A group has one set of arguments, for all actors that do not "
            "exist yet. To give each actor its own, use create(key, …)"
        )
        if not is_embedded and not is_interactive():
            raise AlreadyDeployed(f"{message}. To replace them, pass downgrade=True")
        log.warning("%s", message)


_latest: dict[str, PassedArguments] = {}  # by group ID
