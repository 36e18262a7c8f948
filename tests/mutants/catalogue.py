"""All mutants, grouped by protocol area."""

from tests.mutants import (
    actors,
    changes,
    clients,
    disks,
    election,
    forgetting,
    limits,
    long_steps,
    network,
    packs,
    pinned_runs,
    promises,
    rate_limiters,
    reads,
    replies,
    retention,
    sessions,
    starts,
    state_file,
    workflows,
    writing,
)
from tests.mutants.mutant import Mutant

AREAS = {
    "Promises": promises,
    "Writing": writing,
    "Elections": election,
    "Changes of government": changes,
    "The log, the minimum, the state": forgetting,
    "Reads": reads,
    "Pulses": network,
    "Sessions": sessions,
    "Clients": clients,
    "Rate limiters": rate_limiters,
    "Disks": disks,
    "Durable actors": actors,
    "Packed items": packs,
    "Workflows": workflows,
    "Detached steps and checkpoints": long_steps,
    "Limits": limits,
    "Starts of runs": starts,
    "Requests and joins": replies,
    "Pinned runs": pinned_runs,
    "Retention and failures": retention,
    "Tables in a state file": state_file,
}

MUTANTS: dict[str, Mutant] = {
    value.name: value
    for area in AREAS.values()
    for value in vars(area).values()
    if isinstance(value, Mutant)
}
