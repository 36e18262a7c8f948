"""Large arguments and results pass through a folder or a gateway."""

import os
import signal

import pytest

from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow


def test_a_keyed_result_outlasts_the_worker(shop):
    value = os.urandom(5 << 20)
    shop.start_worker()
    echo = shop.attach().actors("orders")["ann"].echo
    assert echo(value, timeout_s=SOON_S) == value
    keyed = echo.options(idempotency_key="once")
    assert keyed(value, timeout_s=SOON_S) == value
    shop.stop_worker(signal.SIGKILL)
    shop.start_worker()
    assert keyed(value, timeout_s=SOON_S) == value
