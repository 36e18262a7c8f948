"""Implements `Island.renew`, which replaces the citizens, then the relays, and then the hosts."""

import logging

from paxos_ray.coordinator.membership.nodes import check_size
from paxos_ray.core.government import Government
from paxos_ray.island import checks
from paxos_ray.island.citizen_renewal import replace_citizens
from paxos_ray.island.control import ATTEMPT_TIMEOUT_S, Control
from paxos_ray.island.events import tell_coordinator
from paxos_ray.island.host_renewal import renew_hosts, restart_starters
from paxos_ray.island.level_keeping import LevelKeeper
from paxos_ray.island.relay_renewal import restart_older_relays, restart_relays
from paxos_ray.island.releases import differences, processes_of
from paxos_ray.island.status import IslandStatus
from paxos_ray.machines.level import LEVEL
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import NotEnoughCitizens
from paxos_ray.wire.events import event_now
from paxos_ray.wire.version import __version__

log = logging.getLogger("paxos_ray")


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
    restart_older_relays(control, deadline)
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
