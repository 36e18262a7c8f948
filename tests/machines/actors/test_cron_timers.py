"""The store's part of schedules, with hosts that the tests play."""

import pickle

import pytest

from paxos_ray.machines.actors.schema.answers import ListedTimer, MailPage
from paxos_ray.machines.actors.schema.cron_rows import Question, scheduled_ms
from paxos_ray.machines.actors.schema.rows import AT, CANCEL, CRON, HANDLED, NEXT
from paxos_ray.machines.actors.turns.cron_timers import REPEAT_QUESTION_MS
from paxos_ray.machines.operations import encode_clock
from tests.machines.actors.group import KEY, SLOT, WALL_MS, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

DUE_MS = WALL_MS + 1_000
PACKED = b"* * * * *\nUTC"


@pytest.fixture
def store():
    """One whose schedule has just fired."""
    store = Store(Shop(ScriptedLog()))
    set_clock(store, WALL_MS)
    store.start()
    timer = KEY, 7, AT, DUE_MS, 0, "job", "add", b"arguments"
    assert store.commit(1, timers=[timer, (KEY, 7, CRON, DUE_MS, 0, "", "", PACKED)])
    store.wait(1_000)
    return store


def set_clock(store, now_ms):
    store.shop.log.append(encode_clock(now_ms - store.shop.log.stamp, bytes(16)))


def waiting(store):
    """The messages by number, after the state has gone through a snapshot."""
    replica = store.shop.replica
    digest = replica.digest()
    replica.restore(pickle.loads(pickle.dumps(replica.snapshot())))
    assert replica.digest() == digest
    return MailPage.parse(store.fetch("mail", SLOT, 0)).messages


def test_it_asks_until_a_host_responds(store):
    assert scheduled_ms("h", waiting(store)[1].id) == DUE_MS
    store.wait(5_000)
    assert store.commit(2, handled=[(1, HANDLED, "")])
    question = waiting(store)[2]
    assert (question.method, Question.unpack(question.payload)) == ("", (DUE_MS + 5_000, PACKED))

    assert store.commit(3, handled=[(2, HANDLED, "")]), "as a host of 0.11 does"
    assert not waiting(store)
    assert store.ask("inspect", KEY)["timers"] == [ListedTimer("job", "add", True, DUE_MS, None)]
    store.wait(REPEAT_QUESTION_MS)
    assert waiting(store)[3].payload == question.payload

    next_ms = DUE_MS + 3 * REPEAT_QUESTION_MS
    assert store.commit(
        4, handled=[(3, HANDLED, "")], timers=[(KEY, 7, NEXT, next_ms, 0, "", "", b"")]
    )
    store.wait(REPEAT_QUESTION_MS)
    assert not waiting(store)
    store.wait(REPEAT_QUESTION_MS)
    (firing,) = waiting(store).values()
    assert (firing.payload, scheduled_ms("h", firing.id)) == (b"arguments", next_ms)


def test_a_clock_that_is_set_back_repeats_no_time(store):
    set_clock(store, WALL_MS - 60_000)
    assert store.commit(2, handled=[(1, HANDLED, "")])
    assert Question.unpack(waiting(store)[2].payload).after_ms == DUE_MS


def test_a_late_response_does_not_bring_back_a_cancelled_timer(store):
    assert store.commit(2, handled=[(1, HANDLED, "")], timers=[(KEY, 7, CANCEL, 0, 0, "", "", b"")])
    assert store.commit(
        3, handled=[(2, HANDLED, "")], timers=[(KEY, 7, NEXT, DUE_MS, 0, "", "", b"")]
    )
    store.wait(2 * REPEAT_QUESTION_MS)
    assert not waiting(store)
    assert store.ask("summary")["timers"] == store.ask("backlog")["bytes"] == 0
