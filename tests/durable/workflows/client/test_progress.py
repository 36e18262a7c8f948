"""The latest output of runs, and the labels of steps."""

import asyncio
import copy
import copyreg
import enum
import pickle
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import NamedTuple

import pytest

import paxos_ray
from paxos_ray import context, step, testing, workflow
from paxos_ray.durable.calling.waiters import Blocking
from paxos_ray.durable.workflows.journal import Entry, OutputRow
from paxos_ray.machines.actors.methods import run_methods
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.run_rows import RESET_ENDING
from tests.durable import outside
from tests.support.soon import SOON_S, until


class Stage(enum.Enum):
    SCORING = 1


class Count(NamedTuple):
    done: int
    stage: Stage


@dataclass(frozen=True, slots=True)
class Report:
    count: Count


def stream(tokens):
    """The first attempt emits and fails. The second waits before it emits."""
    from tests.durable import outside

    if context().attempt > 1:
        outside.hold("stream")
    for token in tokens:
        context().emit(token)
    if context().attempt == 1:
        raise ConnectionError


def hang():
    from tests.durable import outside

    outside.hold("hang")


class Job:
    @workflow
    async def emit(self, *values):
        for value in values:
            context().emit(value)

    @workflow
    async def report(self):
        context().emit(Report(Count(3, Stage.SCORING)))

    @workflow
    async def ask(self, before, tokens):
        for value in before:
            context().emit(value)
        await step.options(attempts=2, pause_s=0)(stream, tokens)

    @workflow
    async def watch(self, run):
        return repr((await step(run.status)).latest_output)

    @workflow
    async def label(self, *labels):
        await asyncio.gather(*(step.options(label=each)(abs, -1) for each in labels))

    @workflow
    async def retry(self):
        async with asyncio.timeout(60):
            await step.options(attempts=2, pause_s=3_600, label="a.txt")(int, "x")

    @workflow
    async def sleep(self):
        await step(abs, -1)
        await asyncio.sleep(60)
        await step(hang)


class Labelled(Job):
    @workflow
    async def sleep(self):
        await step.options(label="first")(abs, -1)
        await asyncio.sleep(60)
        await step.options(label="second")(hang)


Labelled.__name__ = Labelled.__qualname__ = "Job"


@pytest.fixture
def island():
    with testing.island() as island:
        yield island
        outside.reset()
    outside.end_test()


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Job, hosts=1)


def ended(run):
    run.result(SOON_S)
    return run


def latest(jobs, run):
    """As the status, the history and a list have it."""
    listed = next(each for each in jobs.runs() if each.id == run.id)
    return [each.latest_output for each in (run.status(), run.history().status, listed)]


@pytest.mark.parametrize("values", [(), (0,), ("a", None), tuple(range(300))])
def test_the_status_has_the_last_output(jobs, values):
    run = ended(jobs["a"].emit.start(*values))
    ended(jobs["a"].emit.start("of another run"))
    assert latest(jobs, run) == [values[-1] if values else None] * 3


@pytest.mark.parametrize("before", [[], ["1 of 2"]])
def test_output_that_was_reset_is_skipped(jobs, before):
    run = jobs["a"].ask.start(before, ["to", "be"])
    outside.wait("stream")
    assert latest(jobs, run) == [before[0] if before else None] * 3
    outside.release("stream")
    assert latest(jobs, ended(run)) == ["be"] * 3


def test_the_search_behind_a_reset_is_bounded(jobs):
    run = jobs["a"].ask.start(["1 of 2"], list(range(400)))
    outside.wait("stream")
    assert latest(jobs, run) == [None] * 3


def test_the_store_knows_a_reset_by_its_last_bytes():
    assert OutputRow("ask:0f:1").pack().endswith(RESET_ENDING)
    assert not OutputRow("ask:0f:1", pickle.dumps(RESET_ENDING)).pack().endswith(RESET_ENDING)


def test_large_output_appears_as_its_size(jobs):
    run = ended(jobs["a"].emit.start(bytes(10**6)))
    sizes = [each.fields["size"] for each in latest(jobs, run)]
    assert sizes == [pytest.approx(10**6, abs=100)] * 3


def test_the_runs_of_a_page_share_its_space(jobs, monkeypatch):
    monkeypatch.setattr(run_methods, "_PAGE_OUTPUT_BYTES", 3_000)
    for key in "ab":
        jobs[key].emit("x" * 2_000)
    assert jobs.runs(limit=1)[0].latest_output == "x" * 2_000
    assert [each.latest_output.class_name for each in jobs.runs()] == ["LargeValue"] * 2


def test_output_is_read_without_its_classes_and_can_be_passed_on(jobs):
    run = ended(jobs["a"].report.start())
    text = "Report(count=Count(done=3, stage=Stage.SCORING))"
    status = run.status()
    assert isinstance(status.latest_output, paxos_ray.StoredObject)
    assert list(map(repr, latest(jobs, run))) == [text] * 3
    for passed in (pickle.loads(pickle.dumps(status)), copy.deepcopy(status)):
        assert (passed, hash(passed), repr(passed.latest_output)) == (status, hash(status), text)
    assert jobs["b"].watch(run) == text


def test_a_page_of_runs_is_one_read(jobs, monkeypatch):
    for key in range(3):
        ended(jobs[key].report.start())
    queries = []
    read = Blocking.read
    monkeypatch.setattr(Blocking, "read", lambda *args: queries.append(args) or read(*args))
    assert all(each.latest_output for each in jobs.runs())
    assert len(queries) == 1


def test_statuses_and_steps_that_an_earlier_release_has_pickled_get_the_new_fields(jobs):
    run = ended(jobs["a"].label.start(None))
    status = run.status()
    (first,) = run.steps()
    states = {
        paxos_ray.RunStatus: [getattr(status, each.name) for each in fields(status)[:12]],
        paxos_ray.RunStep: (
            None,
            {each.name: getattr(first, each.name) for each in fields(first)[:4]},
        ),
    }

    class Earlier:
        def __init__(self, cls):
            self.cls = cls

        def __reduce__(self):
            return copyreg._reconstructor, (self.cls, object, None), states[self.cls]

    assert repr(pickle.loads(pickle.dumps(list(map(Earlier, states))))) == repr(
        [replace(status, version=None), first]
    )


def test_labels_tell_steps_apart_and_are_bounded(jobs):
    long = "/data/" + "x" * 1_000 + "/7.txt"
    labels = [each.label for each in ended(jobs["a"].label.start("a", None, "", long)).steps()]
    assert labels == ["a", None, None, f"{long[:49]}…{long[-50:]}"]


@pytest.mark.parametrize("label", [7, Path("a.txt"), b"a"])
def test_a_label_must_be_a_string(label):
    with pytest.raises(paxos_ray.InvalidArgument, match="label must be a string"):
        step.options(label=label)


def test_a_label_does_not_bring_its_class_into_the_journal():
    name = enum.StrEnum("Name", "ann").ann
    assert type(step.options(label=name)._options.label) is str


def test_entries_without_labels_are_stored_as_before(island, jobs):
    run = ended(jobs["a"].label.start(None, ""))
    *_, rows = island._server.query("jobs", "actors.run_page", encode_key("a"), run.id, False, 0)
    assert sorted(len(pickle.loads(row)) for row in rows)[:-1] == [17] * (len(rows) - 1)  # one host
    assert len(pickle.loads(Entry("begin", detached=("a",)).pack())) == 19


def test_adding_labels_pauses_no_run(island, jobs):
    run = jobs["a"].sleep.start()
    until(lambda: run.status().state == "waiting")
    island.actors("jobs", Labelled, hosts=1)
    island.advance(60_000, hanging="hang")
    until(lambda: run.status().waits_for == "the step hang 'second'", run.status)
    outside.release("hang")
    assert [each.label for each in ended(run).steps()] == [None, "second"]


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_a_step_waits_between_its_attempts_until_the_method_gives_it_up(island, jobs):
    run = jobs["a"].retry.start()
    until(lambda: run.status().state == "waiting")
    assert [(each.label, each.is_waiting) for each in run.steps()] == [("a.txt", True)]
    island.advance(60_000)
    assert [(each.state, each.is_waiting) for each in run.steps()] == [("failed", False)]
