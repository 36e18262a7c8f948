"""Finds out which island has a name at present, by asking its actors for their cluster id."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from ray.exceptions import RayError

from paxos_ray.client.interfaces import CallFailed, ProcessEnded
from paxos_ray.retry import Deadline
from paxos_ray.transport.peer import Peer, PendingCall
from paxos_ray.transport.ray_calls import actors_of, find_named, named
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.errors import IslandReplaced, NotAdmitted, TimedOut
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, RECOVERY
from paxos_ray.wire.signing import Credentials, root_of

IDENTIFY_TIMEOUT_S = 20.0
"""How long to ask an island before `TimedOut` is raised: Ray may be restarting its coordinator."""

NO_SECRET_TIMEOUT_S = 5.0
"""The value that replaces `IDENTIFY_TIMEOUT_S` for an island attached by name without a secret.
After that it can still be used."""

STRANGER = ""
"""The root of an actor that rejects the caller's credentials."""

_CALL_TIMEOUT_S = 2.0
_FIRST_CALL_TIMEOUT_S = 0.5  # a running actor answers sooner
_RETRY_DELAY_S = 0.1


def identified(island: str, coordinator: Any, credentials: Credentials) -> Peer:
    """The island's coordinator, or the one that has replaced it, with the credentials to call it.
    These include the root of its cluster id.

    Raises `IslandReplaced` if `credentials` are for another founding of the island, `NotAdmitted`
    if the secret is wrong, `TimedOut`, and `ValueError` if no island has the name.

    If `credentials` have neither root nor secret, a coordinator is returned in two more cases. If
    it rejects the caller, later calls raise `SecretNeeded`. If no actor of the island answers, the
    island can at least be shut down.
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
            coordinator, root = named(COORDINATOR, island), None
        if root:
            if bound and credentials.root != root:
                raise replaced(island)
            return Peer(coordinator, credentials.under(root))
        waited_s = time.monotonic() - started
        if not bound and not credentials.secret and waited_s > NO_SECRET_TIMEOUT_S:
            return Peer(coordinator, credentials)
        if waited_s > IDENTIFY_TIMEOUT_S:
            raise TimedOut(f"island {island!r}: none of its actors answers")
        time.sleep(_RETRY_DELAY_S)
        timeout_s = _CALL_TIMEOUT_S


def root_at(
    coordinator: Any, credentials: Credentials, limit_s: float = _CALL_TIMEOUT_S
) -> str | None:
    """The root of the coordinator's cluster id; None if it does not answer within `limit_s`
    seconds. Raises `ProcessEnded` if it has ended for good; `NotAdmitted`, `RayNotInitialised`."""
    try:
        call: PendingCall = Peer(coordinator, credentials).greet.remote()
        return root_of(call.future().result(limit_s))
    except ProcessEnded:
        raise
    except (CallFailed, TimeoutError):
        return None


def roots_of(
    citizens: Mapping[str, Any], credentials: Credentials, limit_s: float = _FIRST_CALL_TIMEOUT_S
) -> dict[str, str]:
    """The root of each citizen's cluster id, given the citizens' handles by id; `STRANGER` if it
    rejects the caller. Citizens that do not answer within `limit_s` seconds are left out."""
    calls = {}
    for id, handle in citizens.items():
        calls[id] = Peer(handle, credentials).testify.remote(None).future()
    deadline, roots = Deadline(limit_s), {}
    for id, answer in calls.items():
        try:
            holdings = answer.result(deadline.left_s())
            roots[id] = root_of(holdings.identity.republic)
        except NotAdmitted:
            roots[id] = STRANGER
        except (CallFailed, TimeoutError):
            continue
    return roots


def _root_among(island: str, credentials: Credentials) -> str | None:
    """The root that all answering citizens of the island have; None if none answers, or they
    differ. Used while the coordinator is away."""
    try:
        roots = set(roots_of(actors_of(island, CITIZEN), credentials).values())
    except (RayError, OSError, RuntimeError):  # Ray's control service is away
        return None
    return roots.pop() if len(roots) == 1 else None


def holds_name(island: str, coordinator: Any) -> bool:
    """Whether this coordinator still has the island's name. If so, it has had it since it started,
    and all actors found under that name before this call belong to its island. Raises the errors of
    Ray, and `RayNotInitialised`."""
    found = find_named(COORDINATOR, island)
    return found is not None and actor_id(found) == actor_id(coordinator)


def replaced(island: str) -> IslandReplaced:
    """The error for handles of an island whose name now belongs to another."""
    return IslandReplaced(
        f"the island {island!r} of this handle was shut down, and another island has its name now: "
        "use attach to get a handle of that one"
    )


def successor(island: str, coordinator: Any) -> Any | None:
    """The coordinator that has replaced this one. Returns the same one if it still has the name, a
    recovery is in progress, or Ray cannot say, so that the caller asks again; None if the island
    was shut down."""
    try:
        # In this order: a recovery starts before the old coordinator ends, and ends after the new
        # one has started.
        recovering = find_named(RECOVERY, island) is not None
        found = find_named(COORDINATOR, island)
    except (RayError, OSError, RuntimeError):
        return coordinator  # Ray's control service is away
    if found is not None and actor_id(found) != actor_id(coordinator):
        return found
    # If this coordinator has the name, it is the successor: another failed call has found it.
    return coordinator if recovering or found is not None else None
