"""A reader learns that a paused run holds it up."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray.durable.calling import run_waiting
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors

BODY = """
    await step(note, {!r})
    if x: await context().receive("go")
    context().emit("done")
"""


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr(run_waiting, "_POLL_BACKOFF_S", (0.01, 0.05))


@pytest.fixture
def ahead(deploy):
    run = deploy(BODY.format("old"), max_runs=1)["a"].place.options(run_id="ahead").start(True)
    reaches(run, "waiting")
    return run


def pause(deploy, run):
    deploy(BODY.format("new"))
    run.signal("go")
    reaches(run, "paused")


def warnings(caplog):
    return [line for line in caplog.messages if "keeps waiting" in line]


@pytest.mark.parametrize(
    ("key", "reason"),
    [
        (None, "It is paused: "),
        ("a", "It is queued: it waits for its actor, whose run 'ahead' is paused: "),
        ("b", "max_runs, which paused runs fill, such as 'ahead' of the actor 'a': "),
    ],
)
def test_a_follower_is_told_of_a_later_pause_and_continues_after_it(
    island, deploy, ahead, caplog, key, reason
):
    run = ahead if key is None else island.actors("orders")[key].place.start()
    with ThreadPoolExecutor() as pool:
        output = pool.submit(list, run.follow(timeout_s=SOON_S))
        with pytest.raises(paxos_ray.TimedOut, match="it waits for"):
            next(run.follow(timeout_s=0.1))
        assert warnings(caplog) == []
        pause(deploy, ahead)
        until(lambda: warnings(caplog))
        with pytest.raises(paxos_ray.TimedOut, match=reason):
            next(run.follow(timeout_s=0))
        deploy(BODY.format("old"), downgrade=True)
        assert [each.value for each in output.result()] == ["done"]
    (warning,) = warnings(caplog)
    assert reason in warning
    assert "note" in warning.partition(reason)[2], "the step that does not fit"


def test_the_status_and_a_wait_for_the_result_say_so_too(island, deploy, ahead, caplog):
    pause(deploy, ahead)
    run = island.actors("orders")["a"].place.start()
    assert run.status().waits_for.startswith("its actor, whose run 'ahead' is paused")
    with ThreadPoolExecutor() as pool:
        result = pool.submit(run.result, SOON_S)
        until(lambda: warnings(caplog))
        ahead.cancel(force=True)
        result.result()
    assert len(warnings(caplog)) == 1
