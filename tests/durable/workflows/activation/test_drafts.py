"""A method replaces the output of its steps."""

import asyncio

import pytest

import paxos_ray
from paxos_ray import context, step, workflow
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors


def write(*words):
    for word in words:
        context().emit(word)


class Writer:
    @workflow
    async def edit(self, *texts, edited=("good",), fails=False):
        from tests.durable import outside

        with context().draft() as draft:
            for words in texts:
                await step(write, *words)
        if "old code" not in outside.faults:
            draft.replace(*edited)
        context().emit("after")
        if fails:
            raise ValueError("it fails")
        await context().receive("go")
        context().emit("end")
        await context().receive("go")

    @workflow
    async def hurry(self):
        with context().draft() as draft:
            task = asyncio.ensure_future(step(write))
        await asyncio.sleep(0)
        draft.replace()
        await task


@pytest.fixture
def writer(island):
    return island.actors("writers", Writer, hosts=1)["ann"]


def finish(island, run):
    """The run's output, with a replay at each of its waits. None stands for a reset."""
    for _ in range(2):
        island.advance(0)
        island.kill_hosts()
        run.signal("go")
    run.result(SOON_S)
    return [item.value for item in run.follow()]


@pytest.mark.parametrize(
    ("texts", "edited", "expected"),
    [
        (["ab"], ["good"], ["a", "b", None, "good"]),
        (["ab"], [], ["a", "b", None]),
        (["a", "b"], ["good"], ["a", "b", None, None, "good"]),
        ([""], ["good"], ["good"]),
        ([""], [], []),
        ([], ["good"], ["good"]),
    ],
)
def test_output_is_replaced_once(island, writer, texts, edited, expected):
    run = writer.edit.start(*texts, edited=edited)
    assert finish(island, run) == [*expected, "after", "end"]
    owners = [item.step for item in run.follow() if item.value == "good"]
    assert owners == [run.steps()[-1].id if texts else None] * len(edited)


def test_new_code_replaces_output_in_an_open_run(island, writer):
    outside.faults.add("old code")
    run = writer.edit.start("a")
    island.advance(0)
    outside.faults.clear()
    assert finish(island, run) == ["a", "after", None, "good", "end"]


def test_a_retry_resets_the_replaced_output_only_with_its_step(writer):
    run = writer.edit.start("", fails=True)
    reaches(run, "failed")
    run.retry()
    reaches(run, "failed")
    run.retry(from_step=run.steps()[0].id)
    reaches(run, "failed")
    assert [item.value for item in run.follow() if item.step] == ["good", None, "good"]


def test_a_step_must_have_finished(writer):
    with pytest.raises(paxos_ray.InvalidArgument, match="write, which has not ended"):
        writer.hurry()
