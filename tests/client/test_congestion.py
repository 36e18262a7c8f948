"""Many distant clients share a relay whose rounds take a limited number of batches."""

from collections import deque
from random import Random

import pytest

from paxos_ray import Position
from paxos_ray.client.leader_calls import LeaderCalls
from paxos_ray.client.response import Response
from paxos_ray.client.session import BATCH_BYTES, ClientSession
from paxos_ray.machines.replies import OK, Reply, encode_replies
from paxos_ray.wire.messages import ClientAnswer
from tests.client.pipelined_schedule import INCREMENT, VALUE

TICKS = 16  # per round trip, which is the unit of time
CAPACITY = 4  # batches per round: one client's share if 64 clients use a relay


def new_client(is_distant):
    calls = LeaderCalls()
    calls.session = ClientSession(Position(1, 1))
    calls._keepalive_s = 1e9
    calls._keepalive_at = 1e9
    calls.is_distant = is_distant
    calls.round_trip_s = 1.0
    return calls


def mean_latency(kind, is_distant, capacity=CAPACITY):
    """In round trips, for a server that receives 12 requests per round trip."""
    calls = new_client(is_distant)
    random = Random(0)
    queued, returning = deque(), deque()
    started, latencies = {}, []
    for tick in range(100 * TICKS):
        now = tick / TICKS
        if random.random() < 12 / TICKS:
            response = Response()
            started[response] = now
            if kind == "write":
                calls.waiting.append((INCREMENT, response))
            else:
                calls.read(VALUE, response)
        while returning and returning[0][0] <= now:
            _, call = returning.popleft()
            latencies += [now - started[response] for response in call.responses]
            replies = encode_replies([Reply(OK, 0)] * len(call.responses))
            calls.answered(call, ClientAnswer(Position(1, 1), replies, 1))
        while call := calls.next(now):
            queued.append(call)
        for _ in range(0 if tick % TICKS else capacity):
            if queued and queued[0].began + 0.5 <= now:
                returning.append((now + 1.5, queued.popleft()))
    return sum(latencies) / len(latencies)


@pytest.mark.parametrize("kind", ["write", "read"])
def test_client_batches_again_when_the_relay_is_congested(kind):
    assert mean_latency(kind, is_distant=True) < 1.5 * mean_latency(kind, is_distant=False)
    assert mean_latency(kind, is_distant=True, capacity=256) < 2.6


def test_large_writes_stay_pipelined():
    calls = new_client(is_distant=True)
    for now in (0.0, 10.0, 11.0):
        calls.waiting.append((INCREMENT, Response(BATCH_BYTES // 10)))
        assert calls.next(now)
