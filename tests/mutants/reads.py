"""Bugs in reads, which require a confirmed leader whose application has applied the log."""

import pytest

from paxos_ray.core.change_requests import Admission
from paxos_ray.core.leader import Leader
from tests.core.harness import plant
from tests.mutants.mutant import mutant
from tests.scenarios.bugs import BUGS
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.random_world import RandomWorld


@mutant("no stale read")
def read_without_a_fresh_pulse(patch: pytest.MonkeyPatch) -> None:
    """A leader assumes that it is still the leader and confirms reads immediately."""

    def confirm(self: Leader) -> Admission:
        ticket = self.state.ticket()
        self.state.resolve(ticket, self.state.log.top)
        return ticket, None

    patch.setattr(Leader, "confirm", confirm)


@mutant("no stale read", witness="attack_06_stale_read")
def synchronize_not_refused(patch: pytest.MonkeyPatch) -> None:
    """A `synchronize` request below the promised ballot is answered as if no ballot had been
    promised."""
    BUGS["a synchronize is not refused"].plant(patch)


@mutant("no stale read", coup=6.0, coordinator=3.0, reads_at_oldest=1.0)
def read_hung_on_a_pulse_given_before(patch: pytest.MonkeyPatch) -> None:
    """Responses to a pulse confirm reads that arrived after the pulse was first sent."""
    BUGS["a read served by any pulse"].plant(patch)


@mutant("no stale read", witness="attack_06_stale_read")
def read_answered_by_a_refusal(patch: pytest.MonkeyPatch) -> None:
    """A rejected `synchronize` request counts as confirming a read."""
    rule = "isinstance(reply, Received)"
    refused = "(isinstance(reply, Refused) and not round.proposals)"
    plant(patch, Leader, "_on_reply", rule, f"{rule} or {refused}")


@mutant("no stale read")
def read_answered_before_it_is_applied(patch: pytest.MonkeyPatch) -> None:
    """A citizen answers a read before its application has applied the committed entries."""
    apply = RandomWorld._apply

    def late(self: RandomWorld, citizen: SimulatedCitizen) -> None:
        self.clock.after(1, apply, self, citizen)

    patch.setattr(RandomWorld, "_apply", late)


@mutant("no stale read")
def read_before_its_leader_has_applied(patch: pytest.MonkeyPatch) -> None:
    """A leader answers a read as of the oldest entry that it holds, which its application has
    applied."""
    BUGS["a read confirmed as of the beginning of the log"].plant(patch)
