"""The parts of `Island.renew` that replace the citizens and restart the relays.

The replacement of the citizens can be stopped. The relays are the coordinator and its deputies.

The coordinator does the replacing, so it continues if the caller exits. During an upgrade, that
coordinator still runs the earlier release. This module therefore uses only calls that such a
coordinator understands.
"""

import contextlib
from dataclasses import replace

import ray

from paxos_ray.client import blocking
from paxos_ray.client.interfaces import CallFailed, NoAnswer, ProcessEnded, ProcessLost
from paxos_ray.core.government import Government
from paxos_ray.island.control import (
    ATTEMPT_TIMEOUT_S,
    PING_TIMEOUT_S,
    RETRY_DELAY_S,
    Control,
    summary,
    with_grace,
)
from paxos_ray.island.events import tell_coordinator
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.retry import Deadline
from paxos_ray.transport.lookup import holds_name
from paxos_ray.transport.older_releases import refuse_older_relay
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import call_ray, find_named, named
from paxos_ray.wire import calls
from paxos_ray.wire.errors import Superseded, TimedOut
from paxos_ray.wire.events import counted, event_now
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import DEPUTIES, DEPUTY, DEPUTY_IDLE_TIMEOUT_S, TargetSize

_DRAIN_S = 0.2  # time for a coordinator's last messages to reach its clients

_DEPUTY_RESTART_DELAY_S = DEPUTY_IDLE_TIMEOUT_S + 2.0
"""How long after the coordinator returns until clients switch back and the deputy is idle.

If the deputy were killed while relaying a pulse, the leader would wait for the replies until it
timed out.
"""


def replace_citizens(
    control: Control, ids: tuple[str, ...], timeout_s: float, deadline: Deadline, show: bool | None
) -> Government:
    """Have the coordinator replace these citizens, and wait until it has.

    Raises `UpgradeNeeded` if a node's release is too old for the island's feature level, and
    otherwise raises like `Control.await_target`.
    """
    island, start = control.client.island, control.progress(deadline)

    def poll(news: int) -> Progress:
        progress = control.progress(with_grace(deadline), news)
        if progress.target > start.target:  # checked first, so that a stopped renewal stays stopped
            raise Superseded(
                f"renewal of island {island!r}: another client has since stopped it, restarted it, "
                f"or set the target to {progress.target.citizens} citizens"
            )
        if progress.government is not None and progress.government.citizens.keys().isdisjoint(ids):
            return progress
        # Resend on every poll, because a restarted coordinator forgets the request.
        control.ask(calls.renew((*ids, start.target.version)), with_grace(deadline))
        return replace(progress, shaped=False)

    task = f"renewal of island {island!r}"
    try:
        return control.await_target(task, start.target, timeout_s, show, poll, deadline)
    except KeyboardInterrupt as interrupt:
        interrupt.add_note(f"The {task} continues. To stop it, call island.stop_renewal().")
        raise


def stop_replacing(control: Control, timeout_s: float, deadline: Deadline) -> bool:
    """Stop replacing citizens and wait for the target size. Returns whether there were any left."""
    control.ask(calls.alive(), deadline)  # an acting deputy would not know about the renewal
    progress = control.progress(deadline)
    remaining = progress.to_renew
    if not remaining:
        return False
    # If a replacement has started, the island has one citizen too many. The newest one leaves.
    constituents = () if progress.government is None else progress.government.constituents
    voters = () if progress.government is None else progress.government.parliament
    arriving = [id for id in progress.living if id not in (*voters, *constituents)]
    newest_first = (*arriving, *reversed(constituents), *reversed(voters))
    leaving = tuple(id for id in newest_first if id not in remaining)[:1]
    target = reissue_target(control, progress.target, deadline, leaving)
    # A restart is the only way to make every release forget a renewal.
    restart_coordinator(control, deadline)
    task = f"stopping the renewal of island {control.client.island!r}"

    def poll(news: int) -> Progress:
        progress = control.progress(with_grace(deadline), news)
        if progress.to_renew:
            raise Superseded(f"{task}: another client has since started another renewal")
        return progress

    government = control.await_target(task, target, timeout_s, False, poll, deadline)
    kept = counted(sum(id in government.citizens for id in remaining), "replica")
    text = f"The renewal was stopped, with {kept} left to replace."
    tell_coordinator(control, event_now("renewal", "info", text))
    return True


def reissue_target(
    control: Control, target: TargetSize, deadline: Deadline, leaving: tuple[str, ...] = ()
) -> TargetSize:
    """Set the same target under a new version.

    The coordinator then asks all citizens for new introductions, and other callers of `renew` stop
    waiting and resending their request. An autoscaled target cannot name `leaving` citizens.
    """
    if target.autoscale is not None:
        return control.set_autoscale(target, deadline, target.autoscale)
    return control.set_size(target, deadline, target.citizens, leaving)


def read_level(control: Control, deadline: Deadline) -> int:
    """Return the current feature level, which every response from the leader includes."""
    limit_s = deadline.left_s(at_least=ATTEMPT_TIMEOUT_S)
    control.client.read((REGISTRY, "actors", ())).result(limit_s)
    return control.client.level


def check_relays(control: Control) -> None:
    """Raise `UpgradeNeeded` if the coordinator or the deputy is too old for new citizens."""
    island = control.client.island
    for actor in control.client.coordinator.actor, find_named(DEPUTY, island):
        if actor is not None:
            refuse_older_relay(island, actor)


def restart_relays(control: Control, deadline: Deadline) -> None:
    """Have Ray restart the coordinator and then each deputy on the installed package.

    The deputy serves clients while the coordinator restarts. Takes about ten seconds and returns
    once the island is shaped. Raises `RayNotInitialised`, or `TimedOut` if the coordinator or a
    voter is still missing at `deadline`.
    """
    island, coordinator = control.client.island, control.client.coordinator
    try:
        restart_coordinator(control, deadline)
    except TimedOut as error:
        raise TimedOut(f"all citizens are renewed, but {error}") from None
    blocking.sleep(_DEPUTY_RESTART_DELAY_S)
    actors = [actor for name in DEPUTIES if (actor := find_named(name, island)) is not None]
    # Checked after the lookup, so the deputies are this island's even if another island takes the
    # name meanwhile. There are none if the island is being shut down.
    if actors and holds_name(island, coordinator):
        for actor in actors:
            deputy = Peer(actor, coordinator.credentials)
            with contextlib.suppress(ValueError):  # it has just exited
                _restart(deputy)
                _await_deputy(deputy)
        _await_voters(control, Deadline(deadline.left_s(at_least=ATTEMPT_TIMEOUT_S)))


def restart_coordinator(control: Control, deadline: Deadline) -> None:
    """Have Ray restart the coordinator while the deputy serves clients. Raises `TimedOut`."""
    island, coordinator = control.client.island, control.client.coordinator
    old_pid = control.ask(calls.alive(), deadline, attempt_s=PING_TIMEOUT_S)
    # This call wakes the deputy. Clients would find it anyway, but later.
    with contextlib.suppress(ValueError, CallFailed):
        deputy = Peer(named(DEPUTY, island), coordinator.credentials)
        deputy.alive.remote().get(timeout=PING_TIMEOUT_S)
    _restart(coordinator)
    while control.ask(calls.alive(), deadline, attempt_s=PING_TIMEOUT_S) == old_pid:
        blocking.sleep(RETRY_DELAY_S)


def _await_deputy(deputy: Peer) -> None:
    """Wait briefly for a restarted deputy, so that the renewal's outcome includes its release."""
    deadline = Deadline(ATTEMPT_TIMEOUT_S)
    while not deadline.expired:
        blocking.sleep(_DRAIN_S)  # Ray kills the old process asynchronously
        with contextlib.suppress(NoAnswer, ProcessLost):
            with contextlib.suppress(ProcessEnded):  # it will never report
                deputy.request(ReportDeputy()).get(PING_TIMEOUT_S)
            return


def _await_voters(control: Control, deadline: Deadline) -> None:
    """Wait until the island is shaped, even if its target has changed. Raises `TimedOut`."""
    progress = control.progress(deadline)
    while not (progress := control.confirm(progress, deadline)).shaped:
        if deadline.expired:
            raise TimedOut(f"all citizens are renewed, but one is missing: {summary(progress)}")
        progress = control.progress(deadline, progress.news)


def _restart(relay: Peer) -> None:
    """Tell clients to leave this coordinator or deputy, then have Ray restart it."""
    with contextlib.suppress(CallFailed):
        relay.leave.remote().get(timeout=PING_TIMEOUT_S)
        blocking.sleep(_DRAIN_S)
    call_ray(ray.kill, relay.actor, no_restart=False)
