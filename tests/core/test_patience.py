"""How timeouts grow and shrink."""

from paxos_ray.core import Legislator
from paxos_ray.core.patience import MAX_STRETCH, Patience


def test_each_failure_doubles_the_limit_despite_quick_responses_in_between() -> None:
    patience, now, seen = Patience(10), 0, []
    for _ in range(8):
        now += 10 * patience.stretch
        patience.succeeded(0, now)
        patience.failed(now)
        seen.append(patience.stretch)
    assert seen == [2, 4, 8, 16, 32, *[MAX_STRETCH] * 3]


def test_the_limit_shrinks_to_fit_recent_responses() -> None:
    patience = Patience(10)
    patience.expect(64 << 20, 0)
    patience.succeeded(5, 100)
    seen = [patience.stretch]
    for now in (1_000, 2_000):
        patience.succeeded(0, now)
        seen.append(patience.stretch)
    assert seen == [17, 3, 1]


def test_one_long_pause_only_doubles_the_limit() -> None:
    patience = Patience(10)
    patience.succeeded(10_000, 10_000)
    assert patience.stretch == 2


def test_a_large_entry_stretches_a_timeout_unless_that_is_fixed_as_in_old_records() -> None:
    legislators = Legislator("a"), Legislator("a", max_stretch=MAX_STRETCH)
    for legislator in legislators:
        legislator.bootstrap(0, "rome", {})
        legislator.enqueue(0, "rome", bytes(8 << 20))
    assert [legislator.timeout_ms for legislator in legislators] == [1_000, 3_000]
