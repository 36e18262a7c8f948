"""A client keeps many calls in flight to a distant relay, and batches them for a nearby one."""

from unittest.mock import Mock

import pytest

from paxos_ray import NoQuorum, Position
from paxos_ray.client.leader_calls import RETRY_DELAY_S, LeaderCalls, total_transfer_s
from paxos_ray.client.read_batches import ReadReplica, ReadReplicas
from paxos_ray.client.response import Response
from paxos_ray.client.retries import Retries
from paxos_ray.client.session import BATCH, BATCH_BYTES, DISTANT_WINDOW, WINDOW, ClientSession
from paxos_ray.machines.replica.sessions import SessionState
from tests.client.pipelined_schedule import INCREMENT, VALUE, run_schedules
from tests.core.harness import plant

pytestmark = pytest.mark.slow


def saturated(is_distant=True, writes=0, reads=0, weight=1):
    """A client that has sent all it may, in bursts of this many calls."""
    calls = LeaderCalls()
    calls.session = ClientSession(Position(1, 1))
    calls._keepalive_s = 60.0
    calls._keepalive_at = 60.0
    calls.is_distant = is_distant
    while True:
        calls.waiting.extend((INCREMENT, Response(weight)) for _ in range(writes))
        for _ in range(reads):
            calls.read(VALUE, Response())
        if calls.next(0.0) is None:
            return calls


@pytest.mark.parametrize("kind", ["writes", "reads"])
def test_only_a_distant_client_sends_without_waiting(kind):
    assert len(saturated(False, **{kind: 1}).open) == 1
    assert len(saturated(True, **{kind: 1}).open) == DISTANT_WINDOW


def test_full_batches_do_not_get_a_larger_window():
    assert len(saturated(writes=BATCH).open) == WINDOW
    assert len(saturated(writes=1, weight=BATCH_BYTES).open) == WINDOW
    assert len(saturated(reads=BATCH).open) == 1


def test_batches_that_queue_up_get_time_for_their_transfer():
    assert total_transfer_s(saturated(False, writes=1, weight=BATCH_BYTES).open) == 0
    assert total_transfer_s(saturated(True, writes=1, weight=BATCH_BYTES).open) > 1


def test_calls_that_fail_together_count_as_one_attempt():
    calls = saturated(writes=1)
    client = Mock(**{"link.end.return_value": None})
    clock = Mock(return_value=1.0)
    retries = Retries(client, calls, clock)
    for call in list(calls.open):
        retries.failed(call, NoQuorum("no majority"), None)
    assert 1.0 < calls.not_before <= 1.0 + RETRY_DELAY_S
    client.interrupt.assert_not_called()
    clock.return_value = 3.0
    retries.failed(calls.next(2.0), NoQuorum("no majority"), None)
    client.interrupt.assert_called_once()


def test_a_distant_client_reads_its_write_from_the_leader():
    replicas = ReadReplicas(Mock())
    leader = ReadReplica("a", 0)
    follower = ReadReplica("b", 1)
    replicas.available = [leader, follower]
    written = Position(1, 5)
    assert replicas.choose("queue", (), written) == (follower, True)
    assert replicas.choose("queue", (), written, is_distant=True) == (leader, True)
    leader.position = written
    follower.position = written
    assert replicas.choose("queue", (), written, is_distant=True) == (follower, True)


def test_lost_duplicated_and_reordered_batches_are_applied_once_and_in_order():
    counts = run_schedules(100)
    for what in ("lost", "duplicated", "reordered", "timeouts", "with over 8 in flight"):
        assert counts[what] > 100


@pytest.mark.parametrize(
    "bug",
    [
        (SessionState, "settled", "return [Reply(GAP, None)] * count", "return []"),
        (SessionState, "settled", "first == self.applied + 1", "first <= self.applied + 1"),
        (
            LeaderCalls,
            "repetition_of",
            "call.responses == late.responses",
            "len(call.queries) == len(late.queries) > 0",
        ),
    ],
    ids=["out of order", "applied twice", "stale read"],
)
def test_the_schedules_find_a_planted_bug(monkeypatch, bug):
    plant(monkeypatch, *bug)
    with pytest.raises(AssertionError):
        run_schedules(200)
