"""Deploys the class of durable actors, and waits for their hosts: see `IslandActors.actors`."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, cast

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.durable.actors import HOSTS_TIMEOUT_S, Actors, check_hosts, serves_current_code
from paxos_ray.durable.calling.descriptions import about
from paxos_ray.durable.calling.lazy_hosts import note_use
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.code import deployment
from paxos_ray.durable.code.code_reader import unwrap
from paxos_ray.durable.code.migrations import Given
from paxos_ray.durable.code.program_code import ProgramCode
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.data.deployment_fields import Code, Deployed, Deployment, source_of
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.deploy.class_warnings import (
    warn_of_arguments,
    warn_of_class,
    warn_of_dotenv,
    warn_of_fields,
    warn_of_loops,
)
from paxos_ray.durable.deploy.code_choice import CodeChoice, Described, checked_source
from paxos_ray.durable.deploy.env_files import Variables
from paxos_ray.durable.deploy.environment import (
    portable_options,
    required_after,
    with_environment,
    with_variables,
)
from paxos_ray.durable.deploy.retention import warn_of_shorter_times, with_inherited_times
from paxos_ray.durable.limits import GivenLimits
from paxos_ray.durable.source.options import Source
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.second_import import check_second_import, warn_of_unshared_models
from paxos_ray.durable.source.transfer import upload
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.machines.actors.turns.hosts import StoredDeployment
from paxos_ray.machines.classes.decorators import is_live, is_pinned
from paxos_ray.machines.errors import AlreadyDeployed, InvalidClass, IslandHeld, UnknownObject
from paxos_ray.machines.level import Feature
from paxos_ray.machines.pickling.applications import (
    VERSION_PACKAGE,
    is_importing_stored_version,
    refuse_in_import,
)
from paxos_ray.machines.pickling.class_loader import was_sent
from paxos_ray.machines.values.checks import integer, seconds
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, OutcomeUnknown

log = logging.getLogger("paxos_ray")

DEFAULT_HOSTS = 2
"""With two, the actors of a host that dies go on at once at the other."""

MAX_STATE_BYTES = 2 * MESSAGE_BYTES
MIN_KEEP_RUNS_S = 10

_RETENTION = "keep_failed_runs_s", "keep_idle_actors_s"
_HELD = (
    "the island is held since its restore, so it repeats no payments or mails of the original. "
    "To let it run, pass hold=False to embed, or call island.release() before you pass a class. To "
    "only read the actors, leave the class out, and use `inspect`"
)
_OUTDATED = (
    "the actors %r have newer code than this program's %s, and keep it. To go back to this code, "
    "pass downgrade=True"
)


class Plan(NamedTuple):
    """The `code` and the `files` of a class, and the `new` deployment that they would make of the
    `current` one. There is none if nothing would change, or if the code `is_outdated`."""

    code: Code
    files: SourceFiles | None
    current: Deployment | None
    new: Deployment | None
    is_outdated: bool


class Group(NamedTuple):
    """A group of actors as its store has it."""

    id: str
    version: int
    deployment: Deployment
    summary: Summary

    def after(self, plan: Plan) -> Deployed:
        """The deployment that the hosts would get."""
        version = self.version if plan.new is None else self.version + 1
        return cast(Deployed, {**(plan.new or self.deployment), "id": self.id, "version": version})


def checked_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """The fields of a deployment for those settings that are not None. Raises `InvalidArgument`."""
    settings: dict[str, Any] = {}
    for name, value in given.items():
        if value is None:
            continue
        if name == "ray_options":
            if not isinstance(value, Mapping):
                raise InvalidArgument(f"ray_options must be a dict, not {value!r}")
            settings.update(deployment.describe_ray_options(value))
        elif name == "hosts":
            settings[name] = check_hosts(value)
        elif name.endswith("_s"):
            settings[name] = seconds(name, value)
        else:
            settings[name] = integer(name, value, 1)
    if settings.get("turn_timeout_s") == 0:
        raise InvalidArgument("turn_timeout_s must be above 0: pass math.inf for no limit")
    if settings.get("keep_runs_s", MIN_KEEP_RUNS_S) < MIN_KEEP_RUNS_S:
        raise InvalidArgument(
            f"keep_runs_s must be at least {MIN_KEEP_RUNS_S}: callers read the results of runs"
        )
    for name in _RETENTION:
        if settings.get(name, MIN_KEEP_RUNS_S) < MIN_KEEP_RUNS_S:
            raise InvalidArgument(
                f"{name} must be at least {MIN_KEEP_RUNS_S}: pass math.inf to keep them for ever"
            )
    if settings.get("state_bytes", 0) > MAX_STATE_BYTES:
        raise InvalidArgument(
            f"state_bytes must be at most {MAX_STATE_BYTES:,}: each change writes the whole state"
        )
    return settings


class Wanted(NamedTuple):
    """What a program passes to `IslandActors.actors`. `settings` are None where it passes none."""

    cls: Any
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    migrations: Given
    downgrade: bool
    adopt_environment: bool
    settings: dict[str, Any]
    limits: GivenLimits | None = None
    source: bool | Source | None = None
    variables: Variables | None = None
    keeps_environment: bool = False
    """Whether the hosts keep their environment even with new code: see `with_variables`."""


def deploy(
    client: Client,
    name: str,
    wanted: Wanted,
    limit_s: float | None,
    progress: bool | None,
    plan: Plan | None = None,
) -> Actors[Any]:
    """Make the class and the settings the current deployment, unless they are. With a `plan` for
    them, its files and migrations are deployed, whatever has become of those on disk."""
    refuse_in_import("island.actors with a class")
    cls, _ = unwrap(wanted.cls)
    if cls.__module__.startswith(VERSION_PACKAGE) or is_importing_stored_version():
        return _without_deploying(client, name, cls)
    if (hosts := _program_hosts(client, cls)) is None:
        return _deploy(client, name, wanted, limit_s, progress, plan)
    with hosts.deploying(name):
        try:
            # Threads start at once, so a spinner would only flash in each reload.
            return _deploy(client, name, _as_latest(wanted), limit_s, bool(progress), plan)
        except IslandHeld:
            raise IslandHeld(_HELD) from None


def _program_hosts(client: Client, cls: type) -> ProgramHosts | None:
    """The hosts, if they will run this very class. A stored copy of a class, as a pinned run has
    it, is not the program's."""
    hosts = client.link.hosts
    return hosts if isinstance(hosts, ProgramHosts) and not was_sent(cls) else None


def _as_latest(wanted: Wanted) -> Wanted:
    """An embedded island has one program, so code that it had before is an edit that was undone."""
    migrations = wanted.migrations._replace(
        downgrade=True, is_implied=not wanted.downgrade, is_latest=True
    )
    return wanted._replace(downgrade=True, migrations=migrations)


def _deploy(
    client: Client,
    name: str,
    wanted: Wanted,
    limit_s: float | None,
    progress: bool | None,
    plan: Plan | None,
) -> Actors[Any]:
    cls, class_options = unwrap(wanted.cls)
    ray_options = _with_class_options(wanted.settings["ray_options"], class_options)
    ray_options = portable_options(client, ray_options)
    settings = checked_settings({**wanted.settings, "ray_options": ray_options})
    wanted = wanted._replace(cls=cls, settings=settings)
    client.link.hosts.check_options(ray_options or {})
    group = read_group(client, name)
    own_hosts = _program_hosts(client, cls)
    passed = None if own_hosts is None else own_hosts.passed_code(name)
    if plan is not None:
        code, files = plan.code, plan.files
    elif passed is not None and _is_repeated(client, passed, group, wanted):
        code, files = Described(passed.code)
    else:
        code, files = _describe(client, name, group, wanted, limit_s)
    given = wanted.variables.values if wanted.variables else {}
    variables = _variables_of_hosts(client, ray_options or {})
    variables.update(required_after(group and group.deployment, given, reset=False))
    is_first_source = files is not None and not (group and source_of(group.deployment))
    may_lack_dotenv = files is not None and client.link.hosts.environments is not None
    if may_lack_dotenv and is_first_source:
        warn_of_dotenv(name, variables)
    with AtHome(client):
        if files is None:
            warn_of_class(name, cls, code, None if own_hosts else variables, wanted.migrations)
        warn_of_arguments(name, wanted.args, wanted.kwargs)
    warn_of_fields(name, cls)
    deadline = Deadline(HOSTS_TIMEOUT_S if limit_s is None else limit_s)
    while True:
        # Another program may be faster, perhaps with the same code.
        with suppress(AlreadyDeployed, OutcomeUnknown):
            version, has_changed = _update(client, name, wanted, code, files, plan, deadline)
            break
    actors: Actors[Any] = Actors(client, name)
    if own_hosts is None:
        note_use(client, name)
    elif not own_hosts.start_version(name, version):
        about(client, name, fresh=True)
        return actors
    elif others := own_hosts.hosts_with_other_class(name, version):
        call_store(client, change_of(name, Store.dismiss, others), TIMEOUT_S)
        has_changed = True

    def is_done(summary: Summary) -> bool:
        # A program that has changed nothing need not wait for hosts that are missing or replaced.
        return summary["settled"] or (not has_changed and serves_current_code(summary))

    try:
        summary = actors.await_hosts(is_done, version, deadline, progress, limit_s is None)
    except InvalidClass:
        if may_lack_dotenv and not is_first_source:  # a release may need a new setting
            warn_of_dotenv(name, variables)
        if group is not None and "hosts" in settings:
            _undo_scaling(client, name, group.summary, settings["hosts"])
        raise
    warn_of_shorter_times(name, summary, settings)
    about(client, name, fresh=True)
    return actors


def _is_repeated(client: Client, passed: ProgramCode, group: Group | None, wanted: Wanted) -> bool:
    """Whether the program passes the pickled class again that a group has."""
    if (
        group is None
        or wanted.source
        or group.deployment["fingerprint"] != passed.code["fingerprint"]
    ):
        return False
    with AtHome(client):
        return passed.is_repeated_by(wanted.cls, wanted.args, wanted.kwargs)


def _offer_code(client: Client, name: str, wanted: Wanted, code: Code) -> None:
    """Let the hosts in this program, if any, run the class itself."""
    if (hosts := _program_hosts(client, wanted.cls)) is None:
        return
    program = hosts.passed_code(name)
    is_same_source = (
        program and source_of(code) and (program.cls, program.code) == (wanted.cls, code)
    )
    if program is None or not (program.code is code or is_same_source):
        with AtHome(client):
            program = ProgramCode(wanted.cls, wanted.args, wanted.kwargs, code)
    hosts.offer_code(name, program)


def _undo_scaling(client: Client, name: str, before: Summary, hosts: int) -> None:
    """Take back the number of `hosts` that has come with a refused deployment."""
    summary = call_store(client, query_of(name, Store.summary), TIMEOUT_S)
    is_as_left = summary["version"] == before["version"] and summary["wanted"] == hosts
    if is_as_left and hosts != before["declared"]:
        declared = before["declared"] or before["wanted"]  # the store takes no 0
        for number, is_declared in ((declared, True), (before["wanted"], False)):
            call_store(client, change_of(name, Store.scale, number, is_declared), TIMEOUT_S)


def _without_deploying(client: Client, name: str, cls: type) -> Actors[Any]:
    """The group, for a pinned run that passes a class of its earlier version."""
    if read_group(client, name) is None:
        raise InvalidClass(
            f"a run that is pinned to an earlier version cannot deploy {cls.__qualname__}: deploy "
            f"the actors {name!r} from your program"
        )
    return Actors(client, name)


def _describe(
    client: Client, name: str, group: Group | None, wanted: Wanted, limit_s: float | None
) -> Described:
    """The code of the class, once it has passed the checks that need no host."""
    cls = wanted.cls
    current = None if group is None else group.deployment
    is_for_program = _program_hosts(client, cls) is not None
    arguments = tuple(wanted.args), dict(wanted.kwargs)
    choice = CodeChoice(client, name, current, cls, *arguments, is_for_program)
    with AtHome(client):
        code, files = described = choice.describe(checked_source(wanted.source))
    _require_features(client, cls)
    if files is not None:
        warn_of_loops(name, cls)
        if wanted.variables is not None:
            _refuse_stored_variables(wanted.variables, files)
    source = source_of(code)
    is_known = current is not None and (
        source == source_of(current) or deployment.is_outdated(current, code)
    )
    if source and files is not None and not is_known and _has_pinned_workflows(cls):
        if is_for_program:  # a trial cannot embed the island, and would slow down each reload
            warn_of_unshared_models(name, source, files)
        else:
            variables = wanted.variables.values if wanted.variables else {}
            check_second_import(source, files, limit_s, variables)
    return described


def _refuse_stored_variables(variables: Variables, files: SourceFiles) -> None:
    for name, content in files.contents.items():
        if content.strip() and content in variables.files:
            raise InvalidArgument(
                f"the env file is among the application's files, as {name}, so the island would "
                "store its values. Leave it out with Source(exclude=[...]) or --exclude"
            )


def _has_pinned_workflows(cls: type) -> bool:
    return any(map(is_pinned, deployment.functions_of(cls).values()))


def _with_class_options(ray_options: Any, class_options: Mapping[str, Any]) -> Any:
    """The user's `ray_options` over those of `@ray.remote`. Invalid ones are left as they are, for
    `checked_settings` to refuse."""
    passed = ray_options or {}
    if class_options and isinstance(passed, Mapping):
        return {**class_options, **passed}
    return ray_options


def _require_features(client: Client, cls: type) -> None:
    """Raises `UpgradeNeeded` if the island's feature level is too low for this class."""
    if any(map(is_live, deployment.functions_of(cls).values())):
        feature_level.require(client, Feature.LIVE_QUERIES)


def _variables_of_hosts(client: Client, ray_options: Mapping[str, Any]) -> set[str]:
    """The names of the environment variables that this program sets for hosts."""
    environments = client.link.hosts.environments
    of_job = None if environments is None else environments.own().runtime_env
    names: set[str] = set()
    for runtime_env in (of_job, ray_options.get("runtime_env")):
        if isinstance(runtime_env, Mapping):
            names.update(runtime_env.get("env_vars") or ())
    return names


def _update(
    client: Client,
    name: str,
    wanted: Wanted,
    code: Code,
    files: SourceFiles | None,
    plan: Plan | None,
    deadline: Deadline,
) -> tuple[int, bool]:
    """Write what differs from the store. Returns its version, and whether anything did. Raises
    `AlreadyDeployed` if another program has deployed meanwhile."""
    group = read_group(client, name)
    cls = wanted.cls
    settings = dict(wanted.settings)
    hosts = settings.pop("hosts", None)
    if group is None:
        id = secrets.token_hex(4)
        version = 0
        current = None
        failed: Collection[str] = ()
        present_hosts = DEFAULT_HOSTS
        declared_hosts = None
    else:
        id = group.id
        version = group.version
        current = group.deployment
        failed = group.summary["failed migrations"]
        present_hosts = group.summary["wanted"]
        declared_hosts = group.summary["declared"]
        own_hosts = _program_hosts(client, cls)
        passed = None if own_hosts is None else own_hosts.passed_code(name)
        if passed is None or code is not passed.code:
            code = _with_stored_version(client, current, wanted, code)
        if _keeps_newer_code(current, wanted, code):
            log.warning(_OUTDATED, name, cls.__qualname__)
            return version, False

    if plan is not None and plan.current == current:
        new = plan.new
    else:
        with AtHome(client):
            new = deployment.successor(current, cls, code, settings, wanted.migrations, failed)
    adopt = wanted.adopt_environment
    variables = None if wanted.variables is None else wanted.variables.values
    if wanted.keeps_environment:
        new = with_variables(client, name, current, new, variables or {}, adopt, deadline)
    else:
        new = with_environment(client, name, current, new, variables, adopt, deadline)
    if new is None and group is not None and group.summary.get("is_refused"):
        # The nodes may have changed. The present version has an error, and its hosts back off.
        new = {**group.deployment, "generation": group.deployment["generation"] + 1}
    if new is not None and group is not None:
        new = with_inherited_times(new, group.summary, settings)
    # A program that passes the same number again does not undo a `scale`.
    is_new_number = hosts is not None and hosts != declared_hosts
    if new is not None and files is not None:
        upload(client, name, files)  # first, since a full island refuses it
    client.link.hosts.set_variables(variables or {})
    _offer_code(client, name, wanted, code)
    if group is not None:  # before the code that needs them
        _declare_limits(client, name, wanted)
    if new is not None:
        arguments = (
            id,
            version,
            cast(StoredDeployment, new),
            hosts if is_new_number else present_hosts,
        )
        version = call_store(client, change_of(name, Store.deploy, *arguments), TIMEOUT_S)
    if group is None:
        _declare_limits(client, name, wanted)
    if is_new_number:
        is_declared = True
        call_store(client, change_of(name, Store.scale, hosts, is_declared), TIMEOUT_S)
    return version, new is not None or is_new_number


def planned(client: Client, name: str, wanted: Wanted) -> Deployed:
    """The deployment that `deploy` would give the hosts of an existing group. This writes nothing.
    Raises `UnknownObject`, and as `deploy` does."""
    if (group := read_group(client, name)) is None:
        raise UnknownObject(f"there are no durable actors named {name!r}")
    plan = plan_of(client, name, group, wanted, limit_s=None)
    if plan.is_outdated:
        log.warning(_OUTDATED, name, plan.code["class"])
    return group.after(plan)


def plan_of(
    client: Client, name: str, group: Group | None, wanted: Wanted, limit_s: float | None
) -> Plan:
    """What `deploy` would make of a group, apart from its hosts and their environment. This writes
    nothing, and raises as `deploy` does."""
    cls, _ = unwrap(wanted.cls)
    settings = checked_settings(wanted.settings)
    settings.pop("hosts", None)
    wanted = wanted._replace(cls=cls, settings=settings)
    if _program_hosts(client, cls) is not None:
        wanted = _as_latest(wanted)
    code, files = _describe(client, name, group, wanted, limit_s)
    current = None
    failed: Collection[str] = ()
    if group is not None:
        current = group.deployment
        failed = group.summary["failed migrations"]
        code = _with_stored_version(client, current, wanted, code)
        if _keeps_newer_code(current, wanted, code):
            return Plan(code, files, current, None, is_outdated=True)
    with AtHome(client):
        new = deployment.successor(current, cls, code, settings, wanted.migrations, failed)
    return Plan(code, files, current, new, is_outdated=False)


def _keeps_newer_code(current: Deployment, wanted: Wanted, code: Code) -> bool:
    """Whether the code is outdated, and so is not deployed."""
    return not wanted.downgrade and deployment.is_outdated(current, code)


def _declare_limits(client: Client, name: str, wanted: Wanted) -> None:
    if wanted.limits is not None:
        call_store(client, wanted.limits.operation(client, name, is_declared=True), TIMEOUT_S)


def _with_stored_version(client: Client, current: Deployment, wanted: Wanted, code: Code) -> Code:
    """The code under the fingerprint by which `current` knows it, or is to know it."""
    if source_of(code) is not None:
        return code
    with AtHome(client):
        version = deployment.stored_version(current, code, wanted.cls, wanted.args, wanted.kwargs)
    if shapes := code.get("shapes"):
        code = {**code, "shapes": {version: shapes[code["fingerprint"]]}}
    if handlers := code.get("on_failure"):
        code = {**code, "on_failure": {version: handlers[code["fingerprint"]]}}
    return {**code, "fingerprint": version}


def read_group(client: Client, name: str) -> Group | None:
    """The group called `name`, if there is one."""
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
