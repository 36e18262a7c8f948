"""Bugs that let a rate limiter grant more than its rate."""

from __future__ import annotations

import pytest

from paxos_ray.machines.standard.rate_limiter import RateLimiter
from paxos_ray.simulation.workloads.rate_schedule import BOUND, RateSchedule
from tests.core.harness import plant
from tests.mutants.mutant import mutant


def rates(seed: int) -> str | None:
    """Run the seed's schedule with clients that share a rate limiter."""
    return RateSchedule(seed).run().failure


@mutant(BOUND, run=rates)
def period_begins_with_the_commit(patch: pytest.MonkeyPatch) -> None:
    """A grant counts from its commit, although its response may be late."""
    for method, ticket, line in (
        ("acquire", "self._last", "return is_granted, self._last, None"),
        ("claim", "ticket", "return GRANTED"),
    ):
        plant(patch, RateLimiter, method, line, f"self.report(context, {ticket}); {line}")
        spec = RateLimiter.changes[method]  # calls go through the function that it holds
        patch.setattr(spec, "function", getattr(RateLimiter, method))


@mutant(BOUND, run=rates)
def unreported_grant_is_returned(patch: pytest.MonkeyPatch) -> None:
    """A grant that was not reported before its session ended does not count."""
    plant(patch, RateLimiter, "session_ended", "request.stage == CLAIMED", "False")


@mutant(BOUND, "one state", run=rates)
def snapshot_without_uses(patch: pytest.MonkeyPatch) -> None:
    """A citizen that starts from a snapshot forgets the recent grants."""
    plant(patch, RateLimiter, "snapshot", "Frozen(self._uses)", "Frozen(Pages())")
