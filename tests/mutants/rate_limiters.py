"""Bugs that let a rate limiter grant more than its rate."""

import pytest

from paxos_ray.machines.standard.rate_limiter import RateLimiter
from paxos_ray.machines.standard.rate_quota import Quota, Settled
from tests.core.harness import plant
from tests.mutants.mutant import mutant
from tests.simulator.workloads.rate_schedule import BOUND, PAUSED, RateSchedule


def rates(seed: int) -> str | None:
    """Run the seed's schedule with clients that share a rate limiter."""
    return RateSchedule(seed).run().failure


def plant_in_change(patch: pytest.MonkeyPatch, method: str, line: str, bug: str) -> None:
    plant(patch, RateLimiter, method, line, bug)
    spec = RateLimiter.changes[method]  # calls go through the function that it holds
    patch.setattr(spec, "function", getattr(RateLimiter, method))


@mutant(BOUND, run=rates)
def period_begins_with_the_commit(patch: pytest.MonkeyPatch) -> None:
    """A grant counts from its commit, although its response may be late."""
    line = "return tuple(Receipt("
    plant(patch, RateLimiter, "_receipt", line, f"self.report(context, ticket); {line}")


@mutant(BOUND, run=rates)
def unreported_grant_is_returned(patch: pytest.MonkeyPatch) -> None:
    """A grant that was not reported before its session ended does not count."""
    plant(patch, RateLimiter, "session_ended", "request.stage == CLAIMED", "False")


@mutant(BOUND, "one state", run=rates)
def snapshot_without_uses(patch: pytest.MonkeyPatch) -> None:
    """A citizen that starts from a snapshot forgets the recent grants."""
    plant(patch, RateLimiter, "snapshot", "Frozen(plain.uses)", "Frozen(Pages())")


@mutant(BOUND, run=rates)
def one_quota_is_enough(patch: pytest.MonkeyPatch) -> None:
    """A request is granted as soon as one of its amounts fits."""
    plant(patch, RateLimiter, "_fits", "all(", "any(")


@mutant(BOUND, run=rates)
def grant_is_refunded_twice(patch: pytest.MonkeyPatch) -> None:
    """A repeated settlement refunds its grant again."""
    plant(patch, Settled, "add", "if bits >> bit & 1", "if False")


@mutant(BOUND, run=rates)
def late_refund_counts(patch: pytest.MonkeyPatch) -> None:
    """A refund after its grant's period is taken from later grants."""
    plant(patch, Quota, "refund", "now_ms >= claimed_ms + self.lifetime_ms", "False")


@mutant(BOUND, run=rates)
def extra_is_not_charged(patch: pytest.MonkeyPatch) -> None:
    """A settlement above its grant charges nothing."""
    plant_in_change(patch, "settle", "quota.use(key, extra, now_ms)", "pass")


@mutant(PAUSED, run=rates)
def waiters_ignore_a_pause(patch: pytest.MonkeyPatch) -> None:
    """Waiting requests are served during a pause."""
    plant(patch, RateLimiter, "_serve", "self._pauses.end_ms(key) or ", "")
