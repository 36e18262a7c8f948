"""Session and eventual reads at one citizen: the state that they see, and how long they wait."""

import threading
from typing import Any

import pytest

from paxos_ray import Position
from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import decode_replies
from paxos_ray.serving import reads
from paxos_ray.serving.reads import QUERY_THREADS, ReplicaAccess, ReplicaQueries
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.messages import QueryAnswer, ReplicaRoster, roster_of
from tests.core.harness import government
from tests.support.soon import until

SOON_S = 30.0
VALUE: Any = ("sold", "value", ())
SESSION = Position(1, 1)


class Place:
    """The parts of a citizen that `ReplicaQueries` needs."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.replica = Replica()
        self.stateful = True
        self.government: Government | None = government("ab", "", "c", number=3)
        state = ReplicaAccess(self.lock, lambda: self.replica, lambda: self.stateful, 1 << 20)
        self.queries = ReplicaQueries(state, lambda: self.government)
        self._apply(encode_open(1_000_000))

    def increment(self) -> Position:
        sequence = self.replica.applied.entry
        return self._apply(encode_batch(SESSION, sequence, 0, [("sold", "increment", (1,))]))

    def _apply(self, body: bytes) -> Position:
        with self.lock:
            before = self.replica.applied
            position = Position(1, before.entry + 1)
            self.replica.apply(Entry(position, before, 0, body))
            self.queries.applied()
            return position

    def look(
        self, *queries: Any, since: Position = NOTHING, wait_s: float = 0.0, known: int = 9
    ) -> QueryAnswer:
        request = seal((since, wait_s, known, seal(list(queries or [VALUE]))))
        return QueryAnswer(*unseal(self.queries.answer(request)))


def values(answer: QueryAnswer) -> list[Any]:
    assert answer.replies is not None
    return [reply.value for reply in decode_replies(answer.replies)]


def test_a_response_contains_the_applied_position() -> None:
    citizen = Place()
    citizen.increment()
    top = citizen.increment()
    answer = citizen.look(VALUE, VALUE, since=top)
    assert (answer.position, values(answer), answer.roster) == (top, [2, 2], None)


def test_a_citizen_that_is_behind_returns_its_position_after_the_wait() -> None:
    citizen = Place()
    top = citizen.increment()
    ahead = Position(1, top.entry + 1)
    assert citizen.look(since=ahead, wait_s=0.01) == QueryAnswer(top, None, None)


def test_a_waiting_query_completes_when_the_entry_is_applied() -> None:
    citizen = Place()
    top = citizen.increment()
    ahead = Position(1, top.entry + 2)
    found: list[QueryAnswer] = []
    thread = threading.Thread(
        target=lambda: found.append(citizen.look(since=ahead, wait_s=10 * SOON_S))
    )
    thread.start()
    citizen.increment()
    citizen.increment()
    thread.join(SOON_S)
    assert (found[0].position, values(found[0])) == (ahead, [3])


def test_one_thread_stays_free_for_queries_that_need_not_wait() -> None:
    citizen = Place()
    ahead = Position(1, citizen.increment().entry + 1)
    looks = [
        threading.Thread(target=citizen.look, kwargs={"since": ahead, "wait_s": 10 * SOON_S})
        for _ in range(QUERY_THREADS)
    ]
    for thread in looks:
        thread.start()
    until(lambda: sum(thread.is_alive() for thread in looks) < QUERY_THREADS)
    assert values(citizen.look()) == [1]
    citizen.increment()
    for thread in looks:
        thread.join(SOON_S)
        assert not thread.is_alive()


def test_without_a_state_only_the_roster_is_returned() -> None:
    citizen = Place()
    citizen.stateful = False
    assert citizen.look(known=2) == QueryAnswer(None, None, ReplicaRoster(3, ("a", "b", "c")))


def test_a_batch_that_takes_too_long_gets_a_partial_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(reads, "TIME_SLICE_S", -1.0)
    citizen = Place()
    citizen.increment()
    assert values(citizen.look(VALUE, VALUE, VALUE)) == [1], "but one is answered"


def test_the_roster_is_sent_to_clients_with_an_older_one() -> None:
    citizen = Place()
    assert citizen.look(known=3).roster is None
    assert citizen.look(known=2).roster == ReplicaRoster(3, ("a", "b", "c"))
    citizen.government = None
    assert citizen.look(known=0).roster is None


def test_only_citizens_with_the_state_are_in_the_roster() -> None:
    ruling = government("ba", "c", "de", number=5, acclimated="abe")
    assert roster_of(ruling) == ReplicaRoster(5, ("b", "a", "e"))
