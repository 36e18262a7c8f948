"""Deploys the class of durable actors, and waits for their hosts: see `IslandActors.actors`."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, cast

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.durable.actors import HOSTS_TIMEOUT_S, Actors, check_hosts
from paxos_ray.durable.code import deployment
from paxos_ray.durable.code.code_reader import unwrap
from paxos_ray.durable.code.migrations import Given
from paxos_ray.durable.deploy.class_warnings import warn_of_class
from paxos_ray.durable.deploy.environment import portable_options, with_environment
from paxos_ray.durable.deployment_fields import Code, Deployment
from paxos_ray.durable.handles import about
from paxos_ray.durable.values import MESSAGE_BYTES
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.answers import Summary, hosts_in
from paxos_ray.machines.errors import AlreadyDeployed, UnknownObject
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.checks import integer, seconds
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, OutcomeUnknown

log = logging.getLogger("paxos_ray")

DEFAULT_HOSTS = 2
"""With two, the actors of a host that dies go on at once at the other."""

MAX_STATE_BYTES = 2 * MESSAGE_BYTES
MIN_KEEP_RUNS_S = 10


class _Group(NamedTuple):
    """A group of actors as its store has it."""

    id: str
    version: int
    deployment: Deployment
    summary: Summary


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
        else:
            settings[name] = (
                seconds(name, value) if name.endswith("_s") else integer(name, value, 1)
            )
    if settings.get("turn_timeout_s") == 0:
        raise InvalidArgument("turn_timeout_s must be above 0: pass math.inf for no limit")
    if settings.get("keep_runs_s", MIN_KEEP_RUNS_S) < MIN_KEEP_RUNS_S:
        raise InvalidArgument(
            f"keep_runs_s must be at least {MIN_KEEP_RUNS_S}: callers read the results of runs"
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


def deploy(
    client: Client, name: str, wanted: Wanted, limit_s: float | None, progress: bool | None
) -> Actors[Any]:
    """Make the class and the settings the current deployment, unless they are."""
    deadline = Deadline(HOSTS_TIMEOUT_S if limit_s is None else limit_s)
    cls, class_options = unwrap(wanted.cls)
    given = dict(wanted.settings)
    if class_options and isinstance(given["ray_options"] or {}, Mapping):
        given["ray_options"] = {**class_options, **(given["ray_options"] or {})}
    given["ray_options"] = portable_options(client, given["ray_options"])
    wanted = wanted._replace(cls=cls, settings=checked_settings(given))
    with AtHome(client):
        code = deployment.describe_code(cls, tuple(wanted.args), dict(wanted.kwargs))
    is_new = code["concurrent"] or wanted.settings.keys() & {"drain_s", "turn_timeout_s"}
    feature_level.require(client, Feature.LONG_TURNS if is_new else Feature.DURABLE_ACTORS)
    if code["workflows"]:
        feature_level.require(client, Feature.WORKFLOWS)
    client.link.hosts.check_options(given["ray_options"] or {})
    warn_of_class(name, cls, code, _variables_of_hosts(client, given["ray_options"] or {}))
    while True:
        # Another program may be faster, perhaps with the same code.
        with suppress(AlreadyDeployed, OutcomeUnknown):
            version, has_changed = _update(client, name, wanted, code, deadline)
            break

    def is_done(summary: Summary) -> bool:
        versions = {host.version for host in hosts_in(summary) if host.slots}
        return summary["settled"] or (not has_changed and versions == {summary["version"]})

    actors: Actors[Any] = Actors(client, name)
    actors.await_hosts(is_done, version, deadline, progress, awaits_turns=limit_s is None)
    about(client, name, fresh=True)
    return actors


def _variables_of_hosts(client: Client, ray_options: Mapping[str, Any]) -> set[str]:
    """The names of the environment variables that this program sets for hosts."""
    environments = client.link.hosts.environments
    layers = environments and environments.own().runtime_env, ray_options.get("runtime_env")
    return {n for each in layers if isinstance(each, Mapping) for n in each.get("env_vars") or ()}


def _update(
    client: Client, name: str, wanted: Wanted, code: Code, deadline: Deadline
) -> tuple[int, bool]:
    """Write what differs from the store. Returns its version, and whether anything did. Raises
    `AlreadyDeployed` if another program has deployed meanwhile."""
    group = _read(client, name)
    cls = wanted.cls
    id, version = (group.id, group.version) if group else (secrets.token_hex(4), 0)
    if group:
        with AtHome(client):
            found = deployment.stored_version(
                group.deployment, code, cls, wanted.args, wanted.kwargs
            )
        if shapes := code.get("shapes"):
            code = {**code, "shapes": {found: shapes[code["fingerprint"]]}}
        code = {**code, "fingerprint": found}
    if group and not wanted.downgrade and deployment.is_outdated(group.deployment, code):
        log.warning(
            "the actors %r have newer code than this program's %s, and keep it. To go back to "
            "this code, pass downgrade=True",
            name,
            cls.__qualname__,
        )
        return version, False
    current = group.deployment if group else None
    failed = group.summary["failed migrations"] if group else {}
    settings = dict(wanted.settings)
    hosts = settings.pop("hosts", None)
    with AtHome(client):
        new = deployment.successor(current, cls, code, settings, wanted.migrations, failed)
    new = with_environment(client, name, current, new, wanted.adopt_environment, deadline)
    # A program that passes the same number again does not undo a `scale`.
    is_new_number = hosts is not None and not (group and hosts == group.summary["declared"])
    if new is not None:
        present_hosts = group.summary["wanted"] if group else DEFAULT_HOSTS
        deploying = id, version, new, hosts if is_new_number else present_hosts
        version = client.write((name, "actors.deploy", deploying)).result(TIMEOUT_S)
    if is_new_number:
        client.write((name, "actors.scale", (hosts, True))).result(TIMEOUT_S)
    return version, new is not None or is_new_number


def _read(client: Client, name: str) -> _Group | None:
    """The group called `name`, if there is one."""
    try:
        fields = dict(client.read((name, "actors.deployment", ([],))).result(TIMEOUT_S))
        summary = client.read((name, "actors.summary", ())).result(TIMEOUT_S)
    except UnknownObject:
        return None
    id = fields.pop("id")
    version = fields.pop("version")
    return _Group(id, version, cast(Deployment, fields), summary)
