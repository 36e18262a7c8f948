"""Shuts down an island, and no other one, although another island may take its name at any moment.
So the actors are looked up by name first, then it is checked that they belong to this island, and
then they are killed by the same handles.
"""

from __future__ import annotations

import contextlib
import logging
import math
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any

import ray

from paxos_ray.client.interfaces import CallFailed, Link, NoAnswer, ProcessEnded
from paxos_ray.core.position import Position
from paxos_ray.transport.lookup import STRANGER, root_at, roots_of
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import call_ray, find_named, names
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.errors import NotAdmitted, TimedOut
from paxos_ray.wire.reports import Holdings, Progress
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, RECOVERY
from paxos_ray.wire.signing import Credentials

log = logging.getLogger("paxos_ray")

_AGAIN_S = 0.02
_SOON_S = 0.5
_PAUSE_S = 5.0  # then writes go on by themselves, should the program that shuts down be killed
_QUIET_S = 2.0  # for all citizens to apply the last entry
_PAUSES = 8  # citizens that know this feature level can pause writes
_SAVES = 3  # the log can still grow by an election


def save_all(link: Link, progress: Progress, deadline: float) -> None:
    """If the island is stored, stop its log, and have all citizens store their states as of its
    end. Then the next start has nothing to replay, so it can use another Python and other modules.
    What is not done by the `deadline` (monotonic time) is left out, with a warning."""
    if progress.settings.storage is None:
        return
    listed = () if progress.government is None else progress.government.acclimated
    found = [link.citizen(id) for id in progress.living if id in listed]
    citizens = [citizen for citizen in found if citizen is not None]
    pausing: list[Any] = []

    def ask(method: str, limit_s: float) -> dict[Any, Any]:
        """The answers of the citizens that give one in time. Writes are paused meanwhile."""
        until = min(deadline, time.monotonic() + limit_s)
        arguments = () if method == "save" else (None,)
        calls = {each: getattr(each, method).remote(*arguments) for each in citizens}
        answers = {}
        for citizen, call in calls.items():
            with contextlib.suppress(CallFailed, NotAdmitted):
                while citizen not in answers:
                    for each in pausing:
                        each.pause_writes.remote(_PAUSE_S)
                    try:
                        answers[citizen] = call.get(_SOON_S)
                    except NoAnswer:
                        if time.monotonic() > until:
                            raise
        return answers

    pausing += [each for each, it in ask("introduce", _QUIET_S).items() if it.level >= _PAUSES]
    for _ in range(_SAVES if pausing else 1):
        quiet_by = time.monotonic() + _QUIET_S
        while pausing and len(_ends(ask("testify", _QUIET_S))) > 1 and time.monotonic() < quiet_by:
            time.sleep(_AGAIN_S)
        saved = list(ask("save", math.inf).values())
        if len(saved) == len(citizens) and len({*saved, *_ends(ask("testify", _QUIET_S))}) == 1:
            return
        if None in saved or len(saved) < len(citizens):
            break
    log.warning(
        "island %s: not all citizens have stored their final state, so the next launch replays a "
        "part of the log: it needs the same Python and modules",
        progress.settings.island,
    )


def _ends(answers: Mapping[Any, Holdings]) -> set[Position]:
    """How far these citizens have applied the log, committed it, and accepted it."""
    holdings = answers.values()
    accepted = {each.register.entries[-1].position for each in holdings if each.register}
    return accepted.union(*((each.applied, each.top) for each in holdings))


def kill_actors(
    island: str,
    coordinator: Peer,
    timeout_s: float,
    finish: Callable[[], None] | None = None,
) -> None:
    """Kill all actors of the island to which this `coordinator` belongs, and wait until Ray has
    released their names. Returns at once if there are none, even if another island has the name
    `island` now. When nobody can write any more, `finish` is called, and only then the citizens are
    killed. Raises `TimedOut`, `RayNotInitialised`."""
    deadline = time.monotonic() + timeout_s
    killed: set[str] = set()  # by their ids
    while there := names(island):
        actors = {name: each for name in there if (each := find_named(name, island)) is not None}
        own, doubtful = _tell_apart(island, coordinator, actors, killed)
        if finish is not None:
            callers = {COORDINATOR, DEPUTY} & {*own, *doubtful}
            if callers:
                own = [name for name in own if name in callers]
            else:
                finish()
                finish = None
        # The coordinator comes first, since it would replace the others.
        for name in sorted(own, key=lambda name: (name != COORDINATOR, name != DEPUTY)):
            if name != RECOVERY:  # a recovery ends by itself when it finds no citizens
                with contextlib.suppress(ValueError):
                    call_ray(ray.kill, actors[name])
                killed.add(actor_id(actors[name]))
        ending = [name for name in there if name not in actors]  # Ray lists them a little longer
        left = ", ".join(sorted({*own, *doubtful, *ending}))
        if not left:
            return
        if time.monotonic() > deadline:
            raise TimedOut(f"island {island!r}: these actors are still running: {left}")
        time.sleep(_AGAIN_S)


def _tell_apart(
    island: str, coordinator: Peer, actors: Mapping[str, Any], killed: Collection[str]
) -> tuple[list[str], list[str]]:
    """The names of the actors that belong to the island of this coordinator, and of those that do
    not say whether they do.

    The coordinator is looked up after the other actors. A new island launches its coordinator
    first. So the coordinator that is found now had the name when the others were looked up, and
    all of them belong to the same island."""
    holder = find_named(COORDINATOR, island)
    if holder is None:
        if actor_id(coordinator) in killed and RECOVERY not in actors:
            return list(actors), []  # a new island would have launched its coordinator first
        return _ask(actors, coordinator.credentials, killed, alone=True)
    ours = _is_ours(holder, coordinator)
    if ours:
        return list(actors), []
    if ours is None:
        return [], list(actors)
    return _ask(actors, coordinator.credentials, killed, alone=False)


def _is_ours(holder: Any, coordinator: Peer) -> bool | None:
    """Whether the coordinator `holder` belongs to the same island; None if it does not answer."""
    known = actor_id(holder) == actor_id(coordinator)
    try:
        root = root_at(holder, coordinator.credentials, _SOON_S)
    except NotAdmitted:
        return known
    except ProcessEnded:  # Ray will soon release its name
        return None
    if root is None:  # it hangs, or Ray is restarting it: then it keeps the name
        return known or None
    return known or root == coordinator.credentials.root


def _ask(
    actors: Mapping[str, Any], credentials: Credentials, killed: Collection[str], alone: bool
) -> tuple[list[str], list[str]]:
    """The same result as `_tell_apart`, from the answers of the citizens. `alone` says that no
    coordinator has the name. Then the actors that are no citizens belong to the citizens."""
    citizens = {name: each for name, each in actors.items() if name.startswith(CITIZEN)}
    roots = roots_of(citizens, credentials, _SOON_S)
    own = [name for name, root in roots.items() if root == credentials.root != STRANGER]
    own += [n for n in citizens if actor_id(actors[n]) in killed and n not in own]
    if not alone or not credentials.root:
        return own, []
    silent = [name for name in citizens if name not in roots and name not in own]
    if len(own) + len(silent) == len(citizens):
        own += [name for name in actors if name not in citizens]
    return own, silent
