"""Deploys the class of durable actors, and waits for their hosts: see `IslandActors.actors`."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Mapping, Sequence
from typing import Any

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.durable import deployment
from paxos_ray.durable.actors import Actors, check_hosts
from paxos_ray.durable.handles import about
from paxos_ray.durable.values import MESSAGE_BYTES
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.errors import AlreadyDeployed, UnknownObject
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.checks import integer, seconds
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, OutcomeUnknown

log = logging.getLogger("paxos_ray")

DEFAULT_HOSTS = 2
"""With two, the actors of a host that dies go on at once at the other."""

MAX_STATE_BYTES = 2 * MESSAGE_BYTES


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
            settings[name] = seconds(name, value) if name == "idle_s" else integer(name, value, 1)
    if settings.get("state_bytes", 0) > MAX_STATE_BYTES:
        raise InvalidArgument(
            f"state_bytes must be at most {MAX_STATE_BYTES:,}: each change writes the whole state"
        )
    return settings


def deploy(
    client: Client,
    name: str,
    marked: Any,
    arguments: tuple[Sequence[Any], Mapping[str, Any]],
    migrate: deployment.Migrate | None,
    downgrade: bool,
    given: dict[str, Any],
    deadline: Deadline,
    progress: bool | None,
) -> Actors[Any]:
    """Make the class and the `given` settings the current deployment, unless they are."""
    cls, class_options = deployment.unwrap(marked)
    if class_options and isinstance(given["ray_options"] or {}, Mapping):
        given["ray_options"] = {**class_options, **(given["ray_options"] or {})}
    if migrate is not None and not callable(migrate):
        raise InvalidArgument(f"migrate must be a function, not {migrate!r}")
    settings = checked_settings(given)
    hosts = settings.pop("hosts", None)
    with AtHome(client):
        code = deployment.describe_code(cls, tuple(arguments[0]), dict(arguments[1]))
    feature_level.require(client, Feature.DURABLE_ACTORS)
    client.link.hosts.check_options(given["ray_options"] or {})
    actors: Actors[Any] = Actors(client, name)
    while True:
        current, summary = _read(client, name)
        version, changes = current.pop("version", 0), False
        id = current.pop("id", None) or secrets.token_hex(4)
        if current and code["fingerprint"] != current["fingerprint"]:
            stored = [current["fingerprint"], *reversed(current["former"])]
            with AtHome(client):
                code["fingerprint"] = deployment.stored_fingerprint(stored, cls, *arguments)
        if not downgrade and deployment.is_outdated(current, code):
            log.warning(
                "the actors %r have newer code than this program's %s, and keep it. To go back to "
                "this code, pass downgrade=True",
                name,
                cls.__qualname__,
            )
            break
        with AtHome(client):
            failed = summary.get("failed migrations", ())
            new = deployment.successor(current, cls, code, settings, migrate, failed)
        # A program that passes the same number again does not undo a `scale`.
        is_new_number = hosts is not None and hosts != summary.get("declared")
        changes = new is not None or is_new_number
        try:
            if new is not None:
                wanted = hosts if is_new_number else summary.get("wanted", DEFAULT_HOSTS)
                deploying = id, version, new, wanted
                version = client.write((name, "actors.deploy", deploying)).result(TIMEOUT_S)
            if is_new_number:
                client.write((name, "actors.scale", (hosts, True))).result(TIMEOUT_S)
        except (AlreadyDeployed, OutcomeUnknown):
            continue  # another program was faster, perhaps with the same code
        break

    def is_done(summary: dict[str, Any]) -> bool:
        versions = {version for _, version, _, _, slots in summary["hosts"] if slots}
        return bool(summary["settled"] or (not changes and versions == {summary["version"]}))

    actors.await_hosts(is_done, version, deadline, progress)
    about(client, name, fresh=True)
    return actors


def _read(client: Client, name: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """The current deployment, and the summary of the store; empty if there is none."""
    try:
        current = client.read((name, "actors.deployment", ([],))).result(TIMEOUT_S)
        return dict(current), client.read((name, "actors.summary", ())).result(TIMEOUT_S)
    except UnknownObject:
        return {}, {}
