"""Implements `Island.renew`, which replaces the citizens, then the relays, and then the hosts."""

import contextlib

import ray

from paxos_ray.client.client import Client
from paxos_ray.coordinator.membership.nodes import check_size
from paxos_ray.core.government import Government
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.calling.port import call_store
from paxos_ray.island import checks
from paxos_ray.island.control import ATTEMPT_TIMEOUT_S, Control
from paxos_ray.island.events import tell_coordinator
from paxos_ray.island.level_keeping import LevelKeeper
from paxos_ray.island.process_renewal import check_relays, replace_citizens, restart_relays
from paxos_ray.island.releases import differences, processes_of
from paxos_ray.island.status import IslandStatus
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.transport.ray_calls import call_ray, find_named, names
from paxos_ray.wire.errors import NotEnoughCitizens
from paxos_ray.wire.events import event_now
from paxos_ray.wire.settings import STARTER
from paxos_ray.wire.version import __version__


def renew_island(
    control: Control,
    government: Government,
    timeout_s: float,
    show: bool | None,
    keeper: LevelKeeper,
) -> Government:
    """Replace the citizens in `government` and all other processes. See `Island.renew`."""
    name, deadline = control.client.island, Deadline(timeout_s)
    current = control.progress(deadline)
    checks.check_releases(control.client, deadline)
    old_ids = tuple(government.citizens)
    if len(government.parliament) == 1:
        raise NotEnoughCitizens(
            f"island {name!r} has only one voter, which cannot be replaced: scale the "
            "island to three citizens first"
        )
    check_size(len(old_ids) + 1, current.settings)
    checks.check_disks(control, current.settings, current.target.citizens + 1, deadline)
    check_relays(control)
    keeper.begin(current.republic, deadline)
    renewed = replace_citizens(control, old_ids, timeout_s, deadline, show)
    try:
        restart_starters(name)
        restart_relays(control, Deadline(deadline.left_s(at_least=ATTEMPT_TIMEOUT_S)))
        renew_hosts(control.client, deadline, show)
    except KeyboardInterrupt as interrupt:
        interrupt.add_note(
            f"All citizens of island {name!r} are replaced, but its other processes may not "
            "be. To finish, call island.renew() again."
        )
        raise
    keeper.complete()
    return renewed


def warn_of_kept_level(status: IslandStatus) -> None:
    """Warn if only a kept level prevents the island from using this release's features."""
    releases = {citizen.release for citizen in status.citizens}
    is_lower = status.level is not None and status.level < LEVEL
    if status.keeps_level and is_lower and releases == {__version__}:
        log.warning(
            "island %s: feature level %d is still kept. To use the new features, run "
            "`paxos-ray raise-level %s` or call island.raise_level()",
            status.name,
            status.level,
            status.name,
        )


def report_outcome(control: Control, status: IslandStatus) -> None:
    """Record the end of a renewal, and warn if some nodes have a different release."""
    processes = processes_of(status)
    if lines := differences(processes):
        text = (
            f"The renewal finished with mixed releases: {'; '.join(lines)}. Install the same "
            "release on every node, and renew the island again."
        )
        log.warning("island %s: %s", status.name, text)
        tell_coordinator(control, event_now("renewal", "warning", text))
        return
    text = "The renewal is complete: all replicas, the coordinator and its deputy are new."
    if processes:
        text += f" They run paxos_ray {processes[0].release}."
    tell_coordinator(control, event_now("renewal", "info", text))


def restart_starters(island: str) -> None:
    """Have Ray restart the starters. Their job environments and hosts are unaffected."""
    for name in names(island):
        if name.startswith(STARTER) and (actor := find_named(name, island)) is not None:
            call_ray(ray.kill, actor, no_restart=False)


def renew_hosts(client: Client, deadline: Deadline, progress: bool | None) -> None:
    """Replace every group's hosts, waiting the way `Actors.await_hosts` does."""
    limit_s = deadline.left_s(at_least=ATTEMPT_TIMEOUT_S)
    groups: dict[str, Summary] = client.read((REGISTRY, "actors", ())).result(limit_s)
    # Skip groups without running hosts: they run no old package, and they may never settle.
    groups = {name: each for name, each in groups.items() if any(h.node for h in hosts_in(each))}
    for name, group in groups.items():
        ids = [host.id for host in hosts_in(group)]
        with contextlib.suppress(UnknownObject):  # the group has since been retired
            call_store(client, change_of(name, Store.dismiss, ids), limit_s)
    for name in groups:
        own = Deadline(limit_s)  # the turns of earlier groups may have outlasted the deadline
        with contextlib.suppress(UnknownObject):
            Actors(client, name).await_hosts(_is_renewed, None, own, progress, awaits_turns=True)


def _is_renewed(summary: Summary) -> bool:
    return summary["settled"]
