"""Arguments that are equal give the same schedule, however they are pickled."""

from dataclasses import dataclass

import pydantic
import pytest

from paxos_ray import context, workflow
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.methods import inspection_methods
from tests.support.soon import until

HOURLY = "0 * * * *"


@dataclass
class Teams:
    ids: set[int]


def teams(*ids):
    """0 and 8 collide in a small set, so their order depends on which was added first."""
    return Teams(set(ids))


class Settings(pydantic.BaseModel):
    days: int = 1


class Job:
    def schedule_settings(self, **fields):
        return context().cron(HOURLY, self.report, [Settings(**fields)])

    def schedule(self, *calls, expression=HOURLY, **options):
        return [context().cron(expression, self.report, teams(*ids), **options) for ids in calls]

    @workflow
    async def schedule_in_run(self, ids):
        return context().cron(HOURLY, self.report, teams(*ids))

    def report(self, _):
        pass


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Job, hosts=1)


def timers(jobs, key="a"):
    return {timer.name: timer for timer in jobs.inspect(key).timers}


def test_an_unnamed_schedule_is_found_again(island, jobs, monkeypatch):
    monkeypatch.setattr(inspection_methods, "LOAD_BYTES", 1)  # one timer per page
    jobs["b"].schedule((5,))
    other, name, same = jobs["a"].schedule((1,), (0, 8), (8, 0))
    assert same == name != other
    island.kill_hosts()
    assert jobs["a"].schedule((8, 0), catch_up=3) == [name]
    assert timers(jobs)[name].catch_up == 3
    assert jobs["a"].schedule_in_run((8, 0)) == name
    assert timers(jobs).keys() == {name, other}


def test_a_schedule_is_found_before_it_is_committed(jobs):
    responses = [jobs["a"].schedule.remote(ids) for ids in [(0, 8), (8, 0)] * 3]
    assert len({name for response in responses for name in response.result()}) == 1


def test_a_named_schedule_is_replaced_only_by_other_arguments(jobs):
    def timer_id(ids):
        jobs["a"].schedule(ids, name="report")
        ((_, id, *_),) = jobs._ask(Store.timer_calls, True, "", 0)
        return id

    assert timer_id((0, 8)) == timer_id((8, 0)) != timer_id((0, 16))


def test_a_model_is_equal_whether_or_not_its_defaults_are_given(jobs):
    schedule = jobs["a"].schedule_settings
    assert schedule() == schedule(days=1) != schedule(days=2)


def test_an_edited_expression_is_warned_about_for_equal_arguments(jobs, caplog):
    (name,) = jobs["a"].schedule((0, 8))
    jobs["a"].schedule((8, 0), expression="30 * * * *")
    until(lambda: f"cancel({name!r})" in caplog.text)
    assert len(timers(jobs)) == 2
