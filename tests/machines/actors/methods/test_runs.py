"""The life of one run: its start, its journal, its signals, its retries and its expiry."""

import itertools
import pickle
from contextlib import nullcontext
from io import BytesIO
from unittest import mock
from uuid import UUID

import pytest

from paxos_ray.machines.actors.runs import expiry, journals, timer_runs
from paxos_ray.machines.actors.schema import rows
from paxos_ray.machines.actors.schema.answers import retention_in
from paxos_ray.machines.actors.schema.dependency_rows import HANDLER_PENDING, RunDependencies
from paxos_ray.machines.actors.schema.failure_messages import pinned_version
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.rows import AFTER, DEAD, HANDLED, UNREADABLE
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    CANCELLED,
    COMPLETED,
    CONTINUED,
    END_RUN,
    FAILED,
    NOTE,
    PAUSED,
    QUEUED,
    RESET_ENDING,
    RESUME_RUN,
    RUN_TIMER,
    RUNNING,
    SIGNAL_RUN,
    WAITING,
    RunPage,
    RunRecord,
    RunVersion,
)
from paxos_ray.machines.actors.schema.search_rows import RunFilter
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import (
    IdempotencyConflict,
    IslandFull,
    TooManyMessages,
    UnknownMethod,
    UnknownRun,
    WrongRunState,
)
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import with_key
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored.tables import StoredTables
from tests.machines.actors.methods.played import Run, handled_by
from tests.simulator.world.state_file import SimulatedStateFile


def test_a_start_is_checked_unless_a_method_has_committed_it(new_group):
    group = new_group(max_waiting=1)
    run = Run(group, "sa", "r")
    with pytest.raises(UnknownMethod):
        run.change("start_run", "plain", b"", b"digest", False)
    assert [run.change("start_run", "work", b"", b"digest", False) for _ in "12"] == [1, 0]
    with pytest.raises(IdempotencyConflict):
        run.change("start_run", "work", b"", b"other", False)
    assert run.change("start_run", "work", b"", b"other", True) == 0
    for refused in (run.signal, lambda: group.start("b")):
        with pytest.raises(TooManyMessages):
            refused()
    assert group.change("start_run", "sa", "2", "plain", b"", b"", True) == 2
    assert run.begin().signal(), "the messages that fill the backlog may wait for this run"


def test_a_full_island_rejects_callers_and_says_so_in_the_notes(group):
    runs = group.start("a"), group.begin("b").to(RUNNING, note="x"), group.begin("c").to(WAITING)
    failed = group.begin("d").to(FAILED)
    group.fill_island()
    for run in runs:
        with pytest.raises(IslandFull):
            run.signal()
    assert [run.record.note for run in (*runs, failed)] == [
        "its actor; the island is full",
        "x; no step begins while the island is full",
        "; it may be held up while the island is full",
        "",
    ]
    failed.signal(is_committed=True)
    failed.change("retry_run")
    assert (failed.record.signals, len(failed.mail)) == (1, 1), "the signal was only counted"


def test_a_record_adds_up_its_commits(group):
    run = group.start("a")
    began_ms = group.now_ms
    assert run.page() == RunPage("work", QUEUED, 0, 0, [])
    assert run.record.payload == b""
    run.begin(steps=3, output=(b"1",))
    group.wait(5)
    run.to(COMPLETED, steps=3, entries=(b"b", b"c"), output=(b"2",), reply=b"reply", unread=1)
    group.wait(5)
    run.to(NOTE, entries=(b"d",))
    fixed = "sa", "r", 1, "work", b"digest", began_ms
    assert run.ask("run", True) == (*fixed, began_ms + 5, COMPLETED, "", 6, 4, 2, b"reply", 1)
    assert RunRecord(*run.ask("run", False)).payload == b""
    assert [run.page(start=start).rows for start in (2, 9)] == [[b"c", b"d"], []]
    assert (run.page(True, 1).rows, run.page(True).total) == ([b"2"], 2)
    assert group.ask("inspect", "sa")["collections"] == {}
    assert run.change("delete_run") == (1, 4)
    assert group.summary("size") == 0
    assert not run.to(NOTE, entries=(b"late",)).exists
    again = group.start("a").to(NOTE, entries=(b"late",)).record
    assert (again.entries, again.signals) == (0, ())


def test_a_listing_has_the_end_of_each_output(new_group):
    group = new_group(layouts=["oldest", "old", "new"])
    reset = b"reset" + RESET_ENDING
    outputs = [(), (b"1", b"2"), (b"1", reset), (bytes(65_536),), (bytes(65_537),)]
    runs = [group.start(str(n)).begin(output=rows) for n, rows in enumerate(outputs)]
    _, ends, deployment, *_ = group.ask("runs_with_versions", [RUNNING], 9, 9)
    assert ends[::-1] == [[], [b"2"], [b"1", reset], [bytes(65_536)], 65_537]
    assert deployment == {"class": "Job", "layouts": ["new"]}
    assert runs[0].ask("run_with_version", False)[:3] == ([runs[0].ask("run", False)], [[]], None)
    assert [key for key, *_ in group.ask("runs", [RUNNING, RUNNING], 4, 2)] == ["s2", "s1"]


def test_output_from_before_a_continuation_frees_space(group, monkeypatch):
    monkeypatch.setattr(journals, "MAX_RUN_BYTES", 45_000)
    rows = [bytes([n]) * 10_000 for n in range(6)]
    run = group.start("a").begin(output=tuple(rows[:3])).to(CONTINUED, entries=(b"new",))
    empty = run.page()
    assert empty.rows == [b"new"] and 0 < empty.size < 1_000
    assert run.to(RUNNING, output=(rows[3],)).ask("run_output", 0)[1:] == (0, rows[:4])
    row_bytes = run.page().size - empty.size
    assert run.to(RUNNING, output=(rows[4],)).ask("run_output", 0)[1:] == (1, rows[1:5])
    assert run.page(True, 1).size == empty.size + 2 * row_bytes
    with pytest.raises(WrongRunState, match="after=1"):
        run.page(True, 0)
    assert run.to(RUNNING, entries=(bytes(50_000),)).ask("run_output", 0)[1:] == (3, rows[3:5])
    assert run.to(CONTINUED, entries=(bytes(50_000),)).ask("run_output", 0)[1:] == (4, rows[4:5])


def test_each_commit_replaces_the_timer_of_a_run(group):
    run = group.start("a").begin(WAITING, wake_ms=group.now_ms + 5)
    assert group.ask("inspect", "sa")["timers"] == []
    run.to(WAITING)
    assert group.summary("timers") == 0
    run.to(WAITING, wake_ms=group.now_ms + 9)
    group.wait(8)
    assert not group.mail("sa")
    group.wait(1)
    (mail,) = group.mail("sa").values()
    assert (mail.method, mail.payload) == (RUN_TIMER, b"%d" % group.now_ms)


def test_a_run_ends_if_its_message_is_dropped_before_it_starts(group):
    run = group.start("a")
    group.take_mail("sa", rows.FAILED)
    assert run.state == QUEUED
    group.take_mail("sa", DEAD)
    assert (run.state, run.record.note, run.record.payload) == (FAILED, "an error", b"")
    assert group.summary("dead") == 0
    run.change("retry_run")
    assert run.mail == [("work", b"arguments")]
    run.begin(FAILED).change("retry_run_with", b"options")
    assert run.mail == [("work", b"options")]
    group.take_mail("sa")
    assert (run.state, run.record.payload) == (CANCELLED, b"")


def test_the_state_of_a_run_decides_what_a_program_may_do(group):
    run = group.begin("a")
    for method in ("retry_run", "delete_run"):
        with pytest.raises(WrongRunState, match="running"):
            run.change(method)
    run.to(PAUSED, note="ValueError: why")
    run.change("delete_if_ended")
    run.change("retry_if_failed", b"")
    assert (
        group.start("a", "2").record.note == "its actor, whose run 'r' is paused: ValueError: why"
    )
    with pytest.raises(WrongRunState, match="go back"):
        run.change("retry_run_with", b"")
    with pytest.raises(WrongRunState, match="by force"):
        run.change("notify_run", CANCEL_RUN, b"", False)
    assert run.change("notify_run", END_RUN, b"", False)
    run.change("retry_run")
    assert run.mail == [(END_RUN, b""), (RESUME_RUN, b"")]
    with pytest.raises(WrongRunState, match="has ended"):
        run.to(CANCELLED).signal()
    assert not run.change("notify_run", CANCEL_RUN, b"", False)
    run.change("delete_if_ended")
    assert not run.exists


@pytest.mark.parametrize("level", [Feature.ORDERED_RETRIES - 1, Feature.ORDERED_RETRIES, LEVEL])
def test_a_retry_gets_the_signals_that_its_run_has_missed(new_group, level):
    group = new_group(level=level)
    run = group.start("a")
    run.signal(b"1")
    run.signal(b"2")
    group.commit("sa", handled=[(1, DEAD, ""), (2, DEAD, "")])
    assert run.record.signals == 1
    run.change("retry_run")
    assert (run.mail[0] == (SIGNAL_RUN, b"2")) == (level < Feature.ORDERED_RETRIES)
    group.commit("sa", handled=[(3, DEAD, "")])
    assert run.mail == [("work", b"arguments"), (SIGNAL_RUN, b"1"), (SIGNAL_RUN, b"2")]
    assert run.record.signals == ()


def test_a_signal_for_a_deleted_run_does_not_reach_its_successor(group):
    run = group.begin("a")
    for _ in range(3):
        run.signal()
    run.to(COMPLETED).change("delete_run")
    group.commit("sa", handled=[(2, DEAD, "")])
    group.start("a")
    group.commit("sa", handled=[(3, DEAD, ""), (4, UNREADABLE, "")])
    assert (run.mail, run.record.signals) == ([("work", b"arguments")], ())
    assert group.summary("dead") == 1


@pytest.mark.parametrize("level", [Feature.JOURNALS_2 - 1, Feature.JOURNALS_2, LEVEL])
def test_late_signals_are_kept_up_to_a_thousand_and_then_counted(new_group, level):
    group = new_group(level=level)
    completed, failed = (
        group.start(state).begin(state, unread=999) for state in (COMPLETED, FAILED)
    )
    for run in (completed, failed):
        assert not (run.signal(b"1", is_committed=True) or run.signal(b"2", is_committed=True))
    kept = level >= Feature.JOURNALS_2
    assert completed.record.signals == failed.record.signals == 999 + 2 * kept
    assert list(map(pickle.loads, completed.page(start=1).rows)) == [("unread", "", b"1")] * kept
    failed.change("retry_run")
    assert failed.mail[1:] == [(SIGNAL_RUN, b"1")] * kept


@pytest.mark.parametrize("level", [Feature.LOST_SIGNALS - 1, Feature.LOST_SIGNALS, LEVEL])
def test_a_signal_of_a_method_for_an_unknown_run_is_an_error_from_its_level_on(new_group, level):
    run = Run(new_group(level=level), "sa", "r")
    assert not run.change("notify_run", CANCEL_RUN, b"", True)
    with pytest.raises(UnknownRun) if level >= Feature.LOST_SIGNALS else nullcontext():
        assert not run.signal(is_committed=True)


def test_a_run_forgets_only_old_keys_of_signals_beyond_its_limit(group, monkeypatch):
    def is_sent(key, digest=bytes(16)):
        before = len(run.mail)
        signal = "jobs", "actors.notify_run", (*run.name, SIGNAL_RUN, b"", False)
        assert value_of(*group.shop.send(with_key(signal, key, 1, digest)))
        return len(run.mail) > before

    monkeypatch.setattr(journals, "MAX_KEYS", 2)
    run = group.begin("a")
    group.wait(3)
    assert all(map(is_sent, "abc"))
    group.wait(86_399_999)
    assert list(map(is_sent, "da")) == [True, False]
    with pytest.raises(IdempotencyConflict):
        is_sent("a", b"x" * 16)
    group.wait(1)
    assert list(map(is_sent, "edcba")) == [True, False, True, True, True]
    run.begin(COMPLETED)
    size = group.summary("size")
    group.begin("b").begin(COMPLETED)
    run.change("delete_run")
    assert size - group.summary("size") == 200 + 5 * 400


def remaining(runs, after_ms=0):
    runs[0].group.wait(after_ms)
    return sum(run.exists for run in runs)


def test_runs_expire_by_their_states_and_are_counted(new_group):
    group = new_group(keep_runs_s=1, keep_failed_runs_s=3)
    group.wait(77)
    runs = [group.begin(state).to(state) for state in (COMPLETED, CANCELLED, FAILED)]
    runs.append(group.begin("retried").to(FAILED))
    runs[-1].change("retry_run")
    assert group.shop.replica.due() == 1_077
    assert [remaining(runs, ms) for ms in (999, 1, 1_999, 1)] == [4, 2, 2, 1]
    assert [each.deleted for each in retention_in(group.ask("summary")).values()] == [2, 1, 0]


def test_by_default_a_run_is_kept_for_a_day_unless_it_has_failed(group):
    runs = [group.begin(state).to(state) for state in (COMPLETED, FAILED)]
    assert [remaining(runs, ms) for ms in (86_399_999, 1)] == [2, 1]


@pytest.mark.parametrize("before_s", [1, 100])
@pytest.mark.parametrize(
    ("state", "name"), [(COMPLETED, "keep_runs_s"), (FAILED, "keep_failed_runs_s")]
)
def test_a_new_time_applies_to_finished_runs(new_group, monkeypatch, state, name, before_s):
    monkeypatch.setattr(expiry, "SWEPT_PER_ENTRY", 2)
    group = new_group(**{name: before_s})
    runs = [Run(group, "sa", id).begin(state) for id in "12345"]
    group.wait(500)
    group.change("set_retention", {name: 5})
    assert [remaining(runs, ms) for ms in (0, 0, 4_499, 1)] == [5, 5, 5, 0]
    assert group.shop.replica.due() == group.shop.session_deadline


@pytest.mark.parametrize("before_s", [1, 100])
@pytest.mark.parametrize("level", [Feature.CHANGED_KEEPING - 1, Feature.CHANGED_KEEPING])
def test_below_its_level_a_run_keeps_the_time_that_it_received(new_group, level, before_s):
    group = new_group(level=level, keep_runs_s=before_s)
    run = group.begin("a").to(COMPLETED)
    group.upgrade(keep_runs_s=5)
    keep_ms = 1_000 * (5 if level >= Feature.CHANGED_KEEPING else before_s)
    assert [remaining([run], ms) for ms in (keep_ms - 1, 1)] == [1, 0]


@pytest.mark.parametrize("level", [Feature.JOURNALS_2 - 1, Feature.JOURNALS_2, LEVEL])
def test_a_periodic_timer_keeps_only_its_latest_failed_runs(new_group, monkeypatch, level):
    def fire():
        group.wait(10)
        (mail,) = group.mail("sa").values()
        return Run(group, "sa", mail.id)

    monkeypatch.setattr(timer_runs, "MAX_FAILED_OF_TIMER", 2)
    group = new_group(level=level)
    group.set_timer("sa", 7, AFTER, 10, 10, "job", "work")
    runs = [fire().begin(FAILED), fire().begin().to(FAILED), fire().begin(FAILED)]
    assert [run.exists for run in runs] == [level < Feature.JOURNALS_2, True, True]
    runs[1].change("retry_run")
    runs[1].begin()
    runs[1].to(COMPLETED)
    fire().begin(FAILED).change("delete_run")
    fire().begin(FAILED)
    assert runs[1].exists and runs[2].exists
    fire().begin().to(FAILED)
    assert runs[2].exists == (level < Feature.JOURNALS_2)


@pytest.mark.parametrize("key", ["änn", -7, UUID(int=7)])
def test_a_handler_gets_the_names_of_the_run_and_the_end_of_its_error(new_group, key):
    class Reader(pickle.Unpickler):
        def find_class(self, module, name):
            return UUID if name == "UUID" else lambda *arguments: arguments

    group = new_group(**handled_by("plain"))
    run = Run(group, encode_key(key), "r").begin(FAILED, note="a" + "b" * 8_192)
    (mail,) = group.mail(run.key).values()
    assert Reader(BytesIO(mail.payload)).load() == ((((), "jobs", key, "r"), "b" * 8_192), {})
    assert (group.summary("failures"), group.summary("bytes")) == (1, len(mail.payload))


@pytest.mark.parametrize("level", [Feature.DEPENDENT_RUNS - 1, Feature.DEPENDENT_RUNS])
@pytest.mark.parametrize("handler", ["plain", "mend"])
def test_a_failed_run_waits_for_its_handler(new_group, level, handler):
    group = new_group(level=level, keep_failed_runs_s=1, **handled_by(handler))
    run = group.begin("a").to(FAILED)
    group.raise_level(LEVEL)
    (mail,) = group.mail("sa").values()
    assert run.dependencies == RunDependencies("", HANDLER_PENDING, may_go_on=True)
    assert remaining([run], 1_000)
    group.start("a", "later")
    if handler == "mend":
        assert mail.id == "failure-jobs-2"
        mending = Run(group, "sa", mail.id).begin()
        assert remaining([run], 1_000)
        mending.to(COMPLETED)
    else:
        group.commit("sa", handled=[(2, HANDLED, "")])
    assert run.dependencies == ("", "", False, (), False)
    assert [remaining([run], ms) for ms in (50, 1)] == [1, 0]


@pytest.mark.parametrize("handler", ["plain", "mend"])
def test_the_handler_of_a_pinned_run_has_its_code(new_group, handler):
    group = new_group(**handled_by(handler))
    run = group.begin("a", attributes=("t", 3, (("a", "b"),))).to(WAITING)
    run.change("pin_run")
    group.upgrade(on_failure={}, workflows=[])
    run.to(FAILED)
    (mail,) = group.mail("sa").values()
    assert pinned_version("jobs", mail.id) == (handler == "plain")
    assert pinned_version("else", mail.id) == 0
    if handler == "mend":
        *_, versions, attributes = group.ask("run_with_version", "sa", mail.id, False)
        assert (versions, attributes) == ([RunVersion(1, True)], [("t", 3, ())])
        assert group.summary("versions") == {1: (1, 1)}


@pytest.mark.parametrize("level", [Feature.FAILURE_HANDLERS, LEVEL])
def test_a_handler_does_not_bring_back_a_cancelled_run(new_group, level):
    group = new_group(level=level)
    runs = before, after, never = [group.begin(key) for key in "abc"]
    before.change("notify_run", CANCEL_RUN, b"", False)
    for run in runs:
        run.to(FAILED)
    group.take_mail(before.key, DEAD)
    after.change("notify_run", END_RUN, b"", False)
    never.signal(is_committed=True)
    for run in runs:
        run.change("retry_if_failed", b"")
    assert [run.state for run in runs] == [FAILED, FAILED, QUEUED]


def test_no_more_old_output_is_dropped_than_needed(group, monkeypatch):
    monkeypatch.setattr(journals, "MAX_RUN_BYTES", 45_000)
    run = group.start("a").begin(output=(bytes(30_000), b"1", b"2", b"3")).to(CONTINUED)
    assert run.to(RUNNING, entries=(bytes(30_000),)).ask("run_output", 0)[1] == 1


def test_a_lower_time_brings_expiry_only_forward(new_group):
    group = new_group(level=Feature.CHANGED_KEEPING, keep_runs_s=1)
    group.begin("a").to(COMPLETED)
    group.upgrade(keep_runs_s=9)
    group.upgrade(keep_runs_s=5)
    assert group.shop.replica.due() == 1_000


def test_a_search_finds_runs_on_both_sides_of_the_edges_of_its_blocks(group):
    def found(**conditions):
        (records, _), _ = group.ask("find_runs", RunFilter(**conditions).plain(), 9_999, 99, False)
        return [number for _, _, number, *_ in records]

    numbers = [1, 127, 128, 1_023, 1_024, 1_025]
    began_ms = group.now_ms
    for before, number in itertools.pairwise([0, *numbers]):
        group.commit(
            "sa", [Run(group, "sa", str(n)).row(COMPLETED) for n in range(before + 1, number)]
        )
        group.wait(1)
        group.change("start_run", "sb", str(number), "mend", b"", b"", True)
        group.wait(1)
    assert found(method="mend") == numbers[::-1]
    assert found(method="plain") == []
    for index, number in enumerate(numbers):
        created_ms = began_ms + 2 * index + 1
        assert found(since_ms=created_ms, until_ms=created_ms + 1) == [number]


def test_a_retried_run_of_a_timer_frees_no_space_for_a_failed_one(group, monkeypatch):
    monkeypatch.setattr(timer_runs, "MAX_FAILED_OF_TIMER", 1)
    group.set_timer("sa", 7, AFTER, 10, 10, "job", "work")
    runs = []
    for _ in range(2):
        group.wait(10)
        *_, mail = group.mail("sa").values()
        runs.append(Run(group, "sa", mail.id).begin(FAILED))
        runs[-1].change("retry_run")
    assert [run.state for run in runs] == [QUEUED, QUEUED]


def test_an_object_of_another_kind_is_not_taken_for_the_large_values(group):
    value_of(*group.shop.send(("large values", "increment", (1,))))
    assert group.begin("a").to(COMPLETED).change("delete_run")


def test_the_records_of_runs_that_expire_together_are_read_together(group):
    group.commit("sa", [Run(group, "sa", str(n)).row(COMPLETED) for n in range(100)])
    file = SimulatedStateFile()
    tables = StoredTables(file, cache_bytes=1 << 20)
    follower = group.shop.log.replay(Replica(stored=tables))
    checkpoint, _ = follower.checkpoint()
    tables.write(checkpoint, [])
    tables.finish(checkpoint)
    group.wait(86_400_000)
    with mock.patch.object(file, "get", wraps=file.get) as get:
        follower.apply(group.shop.log.entries[-1])
    assert follower.query("jobs", "actors.summary")["runs"] == {}
    assert get.call_count < 20
