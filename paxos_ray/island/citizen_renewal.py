"""The part of `Island.renew` that replaces the citizens, and a way to stop it.

The coordinator does the replacing, so it continues if the caller exits. During an upgrade, that
coordinator still runs the earlier release. This module therefore uses only calls that such a
coordinator understands.
"""

from dataclasses import replace

from paxos_ray.core.government import Government
from paxos_ray.island.control import ATTEMPT_TIMEOUT_S, Control, with_grace
from paxos_ray.island.events import tell_coordinator
from paxos_ray.island.relay_renewal import restart_coordinator
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.retry import Deadline
from paxos_ray.wire import calls
from paxos_ray.wire.errors import Superseded
from paxos_ray.wire.events import counted, event_now
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.settings import TargetSize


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
