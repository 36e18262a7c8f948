"""Bugs in pulses and their relays, including when the coordinator dies."""

import pytest

from paxos_ray.core.legislator import Legislator
from tests.core.harness import plant
from tests.mutants.mutant import FORK, PROGRESS, VALUE_ERROR, mutant
from tests.scenarios.bugs import BUGS
from tests.simulator.world.network import Network


@mutant(PROGRESS)
def pulses_are_waited_for_in_vain(patch: pytest.MonkeyPatch) -> None:
    """A pulse whose relay died is neither resent nor counted as lost."""
    plant(patch, Legislator, "outbox", "flight.last_at <= resend_before", "False")
    plant(patch, Legislator, "tick", "state.now - flight.first_at >= state.timeout_ms", "False")


@mutant(*FORK, "no stale read", PROGRESS, VALUE_ERROR)
def results_count_twice(patch: pytest.MonkeyPatch) -> None:
    """A pulse's replies are counted again when a second relay returns another set."""
    BUGS["the results of a pulse count twice"].plant(patch)


@mutant(PROGRESS, witness="attack_15_exile")
def exile_is_not_told(patch: pytest.MonkeyPatch) -> None:
    """A citizen that was removed while unreachable is answered as if it were still a member."""
    BUGS["exiles are not told"].plant(patch)


@mutant(PROGRESS)
def carriers_never_come_home(patch: pytest.MonkeyPatch) -> None:
    """The network drops every reply (not a protocol bug)."""
    patch.setattr(Network, "_complete", lambda self, carrier: None)
