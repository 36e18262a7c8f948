"""Determines which island currently has a name by asking its actors for their cluster ID."""

import os
import time
from collections.abc import Mapping
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import CallFailed, ProcessEnded
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.transport.peer import Peer, PendingCall
from paxos_ray.transport.ray_calls import actors_of, find_named
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.transport.worker_process import in_worker
from paxos_ray.wire.errors import IslandReplaced, NotAdmitted, TimedOut
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, RECOVERY
from paxos_ray.wire.signing import Credentials, root_of

IDENTIFY_TIMEOUT_S = 20.0
"""How long to keep trying before raising `TimedOut`. Ray may be restarting the coordinator."""

NO_SECRET_TIMEOUT_S = 5.0
"""Replaces `IDENTIFY_TIMEOUT_S` for an island attached by name without a secret.

The island can still be used after this timeout.
"""

FOREIGN_ROOT = ""
"""The root reported for an actor that rejects the caller's credentials."""

_CALL_TIMEOUT_S = 2.0
_FIRST_CALL_TIMEOUT_S = 0.5  # a running actor responds sooner
_RETRY_DELAY_S = 0.1


class NoCoordinator(ValueError):
    """No island with this name has a coordinator. Users get `UnknownIsland` instead."""


def coordinator_of(island: str) -> Any:
    """Look up the island's coordinator by name. Raises `NoCoordinator`."""
    coordinator = find_named(COORDINATOR, island)
    if coordinator is None:
        raise NoCoordinator(f"island {island!r} has no coordinator")
    return coordinator


def identified(island: str, coordinator: Any, credentials: Credentials) -> Peer:
    """Return a peer for the island's coordinator or its successor.

    The peer's credentials include the root of the cluster ID.

    If `credentials` has neither a root nor a secret, a peer is returned in two additional cases. If
    the coordinator rejects the caller, later calls raise `SecretNeeded`. If none of the island's
    actors respond, the island can at least be shut down.

    Raises:
        IslandReplaced: `credentials` belongs to a different incarnation of the island.
        NoCoordinator: No island has this name.
        NotAdmitted: The secret is wrong.
        TimedOut: The island did not respond in time.
    """
    bound = bool(credentials.root)
    started, timeout_s = time.monotonic(), _FIRST_CALL_TIMEOUT_S
    while True:
        try:
            root = root_at(coordinator, credentials, timeout_s) or _root_among(island, credentials)
        except NotAdmitted:
            if bound:
                raise replaced(island) from None
            if credentials.secret:
                raise
            return Peer(coordinator, credentials)
        except ProcessEnded:  # Ray still has its name, but will drop it soon
            coordinator, root = coordinator_of(island), None
        if root:
            if bound and credentials.root != root:
                raise replaced(island)
            return Peer(coordinator, credentials.under(root))
        waited_s = time.monotonic() - started
        if not bound and not credentials.secret and waited_s > NO_SECRET_TIMEOUT_S:
            return Peer(coordinator, credentials)
        if waited_s > IDENTIFY_TIMEOUT_S:
            raise TimedOut(f"island {island!r}: none of its actors are responding")
        time.sleep(_RETRY_DELAY_S)
        timeout_s = _CALL_TIMEOUT_S


def root_at(
    coordinator: Any, credentials: Credentials, limit_s: float = _CALL_TIMEOUT_S
) -> str | None:
    """Return the root of the coordinator's cluster ID, or None after `limit_s` seconds.

    Raises `ProcessEnded` if the coordinator has exited permanently. May also raise `NotAdmitted` or
    `RayNotInitialised`.
    """
    try:
        call: PendingCall = Peer(coordinator, credentials).greet.remote()
        return root_of(call.future().result(limit_s))
    except ProcessEnded:
        raise
    except CallFailed, TimeoutError:
        return None


def roots_of(
    citizens: Mapping[str, Any], credentials: Credentials, limit_s: float = _FIRST_CALL_TIMEOUT_S
) -> dict[str, str]:
    """Return the root of each citizen's cluster ID, given their handles keyed by ID.

    A citizen that rejects the caller maps to `FOREIGN_ROOT`. Citizens that do not respond within
    `limit_s` seconds are omitted.
    """
    calls = {}
    for id, handle in citizens.items():
        calls[id] = Peer(handle, credentials).testify.remote(None).future()
    deadline, roots = Deadline(limit_s), {}
    for id, answer in calls.items():
        try:
            holdings = answer.result(deadline.left_s())
            roots[id] = root_of(holdings.identity.republic)
        except NotAdmitted:
            roots[id] = FOREIGN_ROOT
        except CallFailed, TimeoutError:
            continue
    return roots


def _root_among(island: str, credentials: Credentials) -> str | None:
    """Return the root shared by all responding citizens, or None if none respond or they differ.

    Used while the coordinator is unavailable.
    """
    try:
        roots = set(roots_of(actors_of(island, CITIZEN), credentials).values())
    except RayError, OSError, RuntimeError:  # Ray's control service is unavailable
        return None
    return roots.pop() if len(roots) == 1 else None


def holds_name(island: str, relay: Any, name: str = COORDINATOR) -> bool:
    """Return whether this coordinator still holds the island's name, or a deputy its own `name`.

    If a coordinator does, it has held the name since it started, and every actor found under that
    name before this call belongs to its island. May raise Ray errors or `RayNotInitialised`.
    """
    found = find_named(name, island)
    return found is not None and actor_id(found) == actor_id(relay)


def exit_if_deposed(island: str) -> None:
    """Exit this relay's process unless it still holds its name. May raise Ray errors.

    `ray.kill` cannot reach a relay that is cut off while it is replaced, or while its island is
    shut down or recovered. When its node returns, it finds the other relays and the citizens dead
    and would start them again, under names that the island's next launch needs.

    Call this before starting a process without first hearing from a majority.
    """
    if not in_worker():
        return
    context = ray.get_runtime_context()
    name = str(context.get_actor_name())
    if not holds_name(island, context.current_actor, name):
        log.warning("island %s: this %s has been shut down and is exiting", island, name)
        os._exit(0)


def replaced(island: str) -> IslandReplaced:
    """Return the error for a handle whose island's name now belongs to another island."""
    return IslandReplaced(
        f"this handle's island {island!r} was shut down, and another island has its name now: use "
        "attach to get a handle to the new island"
    )


def successor(island: str, coordinator: Any) -> Any | None:
    """Return the coordinator that replaced this one, or None if the island was shut down.

    Returns `coordinator` itself if it still has the name, a recovery is in progress or Ray cannot
    tell, so that the caller tries again.
    """
    try:
        # Order matters: a recovery starts before the old coordinator exits, and ends after the new
        # one has started.
        recovering = find_named(RECOVERY, island) is not None
        found = find_named(COORDINATOR, island)
    except RayError, OSError, RuntimeError:
        return coordinator  # Ray's control service is unavailable
    if found is not None and actor_id(found) != actor_id(coordinator):
        return found
    # If this coordinator has the name, it is the successor, already found by another failed call.
    return coordinator if recovering or found is not None else None
