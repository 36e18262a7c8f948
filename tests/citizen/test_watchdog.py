"""The watchdog names a method that does not return."""

import pytest

from paxos_ray.citizen.status import STUCK_AFTER_S, Watchdog
from paxos_ray.machines.classes.running_method import RunningMethod


def test_a_long_call_is_reported_and_logged_ever_less_often(
    caplog: pytest.LogCaptureFixture,
) -> None:
    watchdog = Watchdog()
    with RunningMethod("orders", "Orders.place"):
        for now in range(100, 130):
            watchdog.check(now)
            assert (watchdog.stuck is None) == (now < 100 + STUCK_AFTER_S)
        assert watchdog.stuck == ("orders", "Orders.place", 29)
    assert [text.partition(".\x20")[0] for text in caplog.messages] == [
        f"Orders.place of 'orders' has not returned for {seconds} s" for seconds in (5, 10, 20)
    ]
    assert __file__ in caplog.messages[0], "the stack"
    watchdog.check(130)
    assert watchdog.stuck is None


def test_many_short_calls_of_one_method_are_not_reported() -> None:
    watchdog = Watchdog()
    for now in range(30):
        with RunningMethod("orders", "Orders.place"):
            watchdog.check(now)
        assert watchdog.stuck is None
