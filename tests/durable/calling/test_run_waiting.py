"""Waits for a run, on an island whose responses and events come from the test."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray.client.home import IslandId
from paxos_ray.core.position import Position
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.data.protocol import decode_reply
from paxos_ray.machines.actors.schema.run_rows import (
    BLOCKED_NOTE,
    CANCELLED,
    COMPLETED,
    FAILED,
    PAUSED,
    QUEUED,
    RUN_ENDED,
    RUN_RESULT,
    WAITING,
    ResultEvent,
    RunRecord,
    topic,
)
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.level import LEVEL
from paxos_ray.wire.errors import TimedOut
from tests.durable.calling.copies import private_copy

run_waiting = private_copy("run_waiting")

NAME = RunName("group", "sa", "run")
TOPIC = topic("sa", "run")
POSITION = Position(1, 5)  # of each event


def record(state, **fields):
    return RunRecord("sa", "run", 1_000, "method", b"", 5_000, 6_000, state)._replace(**fields)


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


class Island:
    """`answers` has the next ones by method; the last of each stays. A watch takes `events`."""

    def __init__(self, monkeypatch):
        self.client = Mock(level=LEVEL, is_remote=False)
        self.client.core = self.client
        self.client.link.round_trip_s = 0.0
        self.client.replica_reads.seen = Position(1, 4)
        self.answers = {"deployment": [{"id": "first"}], "run": [record(WAITING)]}
        self.asked = []
        self.watches = []
        self.events = asyncio.Queue()
        monkeypatch.setattr(run_waiting, "ask_island", self._ask)
        monkeypatch.setattr(run_waiting, "follow_events", self._watch)
        monkeypatch.setattr(run_waiting, "spawn", asyncio.create_task)
        monkeypatch.setattr(run_waiting, "_listeners", {})
        monkeypatch.setattr(run_waiting, "_RETRY_DELAY_S", 0)

    async def wait_for_end(self):
        asyncio.get_running_loop().time = lambda: 100.0  # so that no poll or idle time is due
        task = asyncio.create_task(run_waiting.ended_run(self.client, *NAME))
        await settle()
        return task

    async def publish(self, event):
        """An event of the run, or the end of the watch if it is None, or an error."""
        if isinstance(event, str | ResultEvent):
            key = RUN_ENDED if isinstance(event, str) else RUN_RESULT
            event = Mock(key=key, event=event, position=POSITION)
        self.events.put_nowait(event)
        await settle()

    async def _ask(self, client, call):
        method = call[1].removeprefix("actors.")
        self.asked.append((method, *call[2]))
        await asyncio.sleep(0)
        answers = self.answers.get(method, [None])
        return _outcome(answers.pop(0) if len(answers) > 1 else answers[0])

    def _watch(self, client, group, keys, *_):
        async def anext(timeout_s):
            return _outcome(await self.events.get())

        self.watches.append(keys)
        watch = AsyncMock(anext=anext)
        watch.__aenter__.return_value = watch
        watch.__aexit__.return_value = False
        return watch


def _outcome(value):
    if isinstance(value, Exception):
        raise value
    return value


@pytest.fixture
def island(monkeypatch):
    return Island(monkeypatch)


def test_only_the_small_result_of_this_very_run_saves_a_read(island):
    async def main():
        waiting = await island.wait_for_end()
        assert island.client.events.prefers_leader is True
        assert run_waiting.awaited_topics(island.client, "group") == {TOPIC}
        for other in [
            (999, 5_000, b"x"),
            (1_001, 5_000, b"x"),
            (1_000, 1, b"x"),
            (1_000, 5_000, b""),
        ]:
            reads = len(island.asked)
            await island.publish(ResultEvent(TOPIC, *other))
            assert (waiting.done(), len(island.asked)) == (False, reads + 1)
        await island.publish(ResultEvent("another topic", 1_000, 5_000, b"x"))
        await island.publish(ResultEvent(TOPIC, 1_000, 5_000, b"reply"))
        assert waiting.result() == record(COMPLETED, payload=b"reply")
        assert len(island.asked) == reads + 1
        island.client.replica_reads.saw.assert_called_with(POSITION)
        assert run_waiting.awaited_topics(island.client, "group") == set()

    asyncio.run(main())


def test_waits_share_a_watch(island):
    async def main():
        waits = [await island.wait_for_end() for _ in range(2)]
        island.answers["run"] = [record(FAILED)]
        await island.publish(TOPIC)
        assert [each.result().state for each in waits] == [FAILED] * 2
        assert island.watches == [{RUN_RESULT}]
        assert island.asked[-1] == ("run", "sa", "run", True)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("event", "id", "watches"),
    [
        (TimedOut(""), "first", 1),
        (TimedOut(""), "another", 2),
        (TimedOut(""), "second", 2),
        (None, "first", 2),
        (KeyError(), "first", 2),
    ],
)
def test_a_watch_is_replaced_when_it_ends_or_its_group_does(island, event, id, watches):
    async def main():
        waiting = await island.wait_for_end()
        island.answers = {"deployment": [{"id": id}], "run": [record(FAILED)]}
        await island.publish(event)
        assert (len(island.watches), waiting.done()) == (watches, watches == 2)

    asyncio.run(main())


def test_a_run_that_finishes_before_its_watch_starts_is_noticed(island):
    async def main():
        island.answers["run"] = [record(WAITING), record(FAILED)]
        assert (await island.wait_for_end()).done()

    asyncio.run(main())


def test_a_watch_stays_for_the_next_wait_and_ends_without_one(island, monkeypatch):
    async def main():
        island.answers["run"] = [record(FAILED)]
        await island.wait_for_end()
        (listeners,) = run_waiting._listeners.values()
        first = listeners._idle
        assert 0 < first.when() - asyncio.get_running_loop().time() <= 2
        monkeypatch.setattr(run_waiting, "_LINGER_S", 0)
        await island.wait_for_end()
        assert (first.cancelled(), listeners._task.cancelled()) == (True, True)
        assert run_waiting._listeners == {}

    asyncio.run(main())


ANNOUNCED = ResultEvent(TOPIC, 1_000, 5_000, b"announced")


@pytest.fixture
def new_run(island, monkeypatch):
    """Starts a wait for a run that was created `age_s` ago. A read finds the reply "read"."""

    async def wait(age_s=0.0, is_watched=True):
        if is_watched:
            await island.wait_for_end()
        run_waiting.real_time.monotonic = lambda: 1_000.0 + age_s
        island.answers["run"] = [record(COMPLETED, payload=b"read")]
        task = asyncio.create_task(run_waiting.reply_of(island.client, NAME, None, 1_000.0))
        await settle()
        return task

    monkeypatch.setattr(run_waiting, "real_time", Mock(monotonic=lambda: 999.0))
    return wait


@pytest.mark.parametrize(
    ("event", "reply"),
    [
        (ANNOUNCED, b"announced"),
        (ANNOUNCED._replace(reply=b""), b"read"),  # it failed, or its result is large
        (None, b"read"),
        (KeyError(), b"read"),
    ],
)
def test_a_new_run_is_read_only_if_its_event_has_no_result(island, new_run, event, reply):
    async def main():
        waiting = await new_run()
        assert not waiting.done()
        await island.publish(event)
        assert waiting.result() == reply

    asyncio.run(main())


def test_a_new_run_is_read_if_its_watch_is_silent(new_run):
    async def main():
        waiting = await new_run()
        asyncio.get_running_loop().time = lambda: 100.0 + run_waiting.NEW_RUN_S + 0.001
        await settle()
        assert waiting.result() == b"read"

    asyncio.run(main())


def test_an_event_does_not_hide_what_the_client_has_seen_since(island, new_run):
    async def main():
        island.client.replica_reads.seen = POSITION
        waiting = await new_run()
        await island.publish(ANNOUNCED)
        assert waiting.result() == b"read"

    asyncio.run(main())


@pytest.mark.parametrize(
    "why", ["late caller", "no watch", "late watch", "past event", "test island"]
)
def test_no_one_listens_for_an_event_that_may_have_passed(island, new_run, why):
    async def main():
        island.client.link.has_real_time = why != "test island"
        if why == "late watch":
            run_waiting.real_time.monotonic = lambda: 1_000.001
        if why == "past event":
            await island.wait_for_end()
            await island.publish(ANNOUNCED)
        waiting = await new_run(1.0 if why == "late caller" else 0.002, why != "no watch")
        assert waiting.result() == b"read"

    asyncio.run(main())


def dependency(step=None):
    return Dependency(IslandId("island"), Callee(*NAME), step)


def test_the_store_learns_of_each_error_that_a_step_takes(island):
    island.answers["run"] = [record(FAILED), record(FAILED, changed_ms=7_000, payload=b"error")]
    assert asyncio.run(run_waiting.reply_of(island.client, NAME, dependency())) == b"error"
    assert island.asked.count(("take_error", "sa", "run", None)) == 2


@pytest.mark.parametrize(("state", "is_for_step"), [(FAILED, False), (COMPLETED, True)])
def test_it_is_not_told_when_other_runs_finish(island, state, is_for_step):
    island.answers["run"] = [record(state)]
    asyncio.run(run_waiting.reply_of(island.client, NAME, dependency() if is_for_step else None))
    assert {method for method, *_ in island.asked} <= {"run", "deployment"}


def test_a_step_has_its_failed_child_retried(island):
    step = Mock()
    step._failed_children_on().parent = parent = "parents", "sp", "parent", False
    island.answers["run"] = [record(FAILED), record(COMPLETED)]
    assert asyncio.run(run_waiting.taken_run(island.client, dependency(step))).state == COMPLETED
    assert [each for each in island.asked if each[0] not in ("run", "deployment")] == [
        ("is_failed_child", parent, "sa", "run"),
        ("retry_child", parent, "sa", "run"),
    ]


@pytest.mark.parametrize(
    ("runs", "is_changed", "warnings"),
    [
        ([record(PAUSED)], False, 0),
        ([record(PAUSED)] * 2, False, 1),
        ([record(PAUSED)] * 3, True, 0),
        ([record(PAUSED), record(WAITING), record(PAUSED)], False, 0),
        ([record(QUEUED, note="its actor, whose run is paused")] * 2, False, 1),
        ([record(QUEUED, note=f"{BLOCKED_NOTE}; a remark")] * 2, False, 0),
        ([record(WAITING, note="a signal")] * 2, False, 0),
    ],
)
def test_a_pause_is_reported_once_when_two_responses_show_it(
    monkeypatch, caplog, runs, is_changed, warnings
):
    async def main():
        notice, changed = run_waiting._PauseNotice("group"), run_waiting._Changed()
        for run in runs + runs[:1] * warnings:
            if is_changed:
                changed.set()
            waiting = asyncio.create_task(notice.wait(changed, run, polls=True))
            await settle()
            assert waiting.done() != bool(caplog.messages), "after the warning it needs an event"
            if not waiting.done():
                changed.set()
            await waiting
            assert not changed.is_set()

    monkeypatch.setattr(run_waiting, "_POLL_BACKOFF_S", (0, 0))
    asyncio.run(main())
    assert len(caplog.messages) == warnings


@pytest.mark.parametrize(
    ("run", "text"),
    [
        (record(PAUSED, note="it does not fit.\nmore"), "It is paused: it does not fit"),
        (record(WAITING, note="a signal."), "It is waiting: it waits for a signal"),
        (record(QUEUED), "It is queued: it waits for its actor"),
    ],
)
def test_a_wait_is_described(run, text):
    assert run_waiting.describe_wait(run) == text


@pytest.mark.parametrize(
    ("state", "payload", "error"),
    [(CANCELLED, b"arguments", "RunCancelled"), (FAILED, b"", "OperationFailed")],
)
def test_a_run_without_a_reply_gets_one_with_its_note(state, payload, error):
    reply = decode_reply(run_waiting.reply_in(record(state, note="the note", payload=payload)))
    assert reply.value[0] == error
    assert "the note" in str(reply.value)
