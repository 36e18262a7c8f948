from concurrent.futures import Future

import pytest

from paxos_ray import TimedOut
from paxos_ray.client.interfaces import NoAnswer
from paxos_ray.local.server import CompletedCall, LocalCall, settle


def test_a_call_without_a_response_continues_after_its_wait():
    call = LocalCall(Future())
    with pytest.raises(NoAnswer):
        call.wait(0)
    settle(call.future(), "late", None)
    assert call.wait(0) == "late"


def test_a_method_timeout_is_not_mistaken_for_a_missing_response():
    with pytest.raises(TimedOut, match="its own"):
        CompletedCall(None, TimedOut("its own")).wait(0)
