"""`check_runs` compares all stored calls with the new signatures."""

import pytest

from paxos_ray import check_runs
from paxos_ray.machines.actors.methods import inspection_methods
from tests.durable import outside
from tests.durable.checking.programs import no_effects
from tests.durable.runs import reaches

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")

SOURCE = """
class Shop:
    def plan(self):
        context().after(60_000, self.remind, "a", name="later")
        context().every(60_000, self.remind, "a", name="often")
        context().cron("0 3 * * *", self.report, "a", name="nightly")

    def remind(self, text): pass

    @workflow
    async def occupy(self): await go()

    @workflow
    async def report(self, text):
        from tests.durable import outside
        assert not outside.faults

def cancel_two(shop):
    context().cancel("later")
    context().cancel("nightly")
"""

REQUIRED = SOURCE.replace("self, text", "self, text, language")


@pytest.fixture
def shops(island, program):
    shops = island.actors("shops", program(SOURCE).Shop, hosts=1)
    shops["planned"].plan()
    shops["planned"].remind.options(delay_ms=60_000).send("a")
    reaches(shops["busy"].occupy.start(), "waiting")
    shops["busy"].report.options(run_id="queued").start("a")
    shops["busy"].remind.send("a")
    island.advance(0)
    return shops


def listed(check):
    return sorted((call.key, call.method, call.timer or "") for call in check.calls)


@pytest.mark.parametrize("page_bytes", [inspection_methods.LOAD_BYTES, 1])
def test_a_new_required_argument_fails_every_stored_call(
    island, shops, program, monkeypatch, page_bytes
):
    monkeypatch.setattr(inspection_methods, "LOAD_BYTES", page_bytes)
    new = program(REQUIRED).Shop
    with no_effects(island):
        check = check_runs(shops, new)
    assert listed(check) == [
        ("busy", "remind", ""),
        ("planned", "remind", ""),
        ("planned", "remind", "later"),
        ("planned", "remind", "often"),
        ("planned", "report", "nightly"),
    ]
    (run,) = check.problems
    assert (run.id, run.state, check.checked, check.has_passed) == ("queued", "failed", 2, False)
    assert all("'language'" in each.error for each in (run, *check.calls))
    island.actors("shops", new, attempts=1)
    shops.run("busy", shops.runs("waiting")[0].id).signal("go", None)
    assert run.error in reaches(shops.run("busy", "queued"), "failed").error


def test_an_argument_with_a_default_passes(shops, program):
    new = program(SOURCE.replace("self, text", "self, text, language='en'")).Shop
    assert check_runs(shops, new).has_passed


def test_a_removed_method_is_found_without_any_run(island, program):
    shops = island.actors("shops", program(SOURCE).Shop, hosts=1)
    shops["planned"].plan()
    check = check_runs(shops, program(SOURCE.replace("remind", "notify")).Shop)
    assert not check.has_passed
    assert {call.error for call in check.calls} == {"Shop has no method remind any more"}


def test_a_migration_can_cancel_the_timers_that_would_fail(island, shops, program):
    new = program(REQUIRED)
    with no_effects(island):
        check = check_runs(shops, new.Shop, migrate=new.cancel_two)
    assert [timer for _, _, timer in listed(check) if timer] == ["often"]


@pytest.mark.parametrize(("source", "problems"), [(SOURCE, 0), (REQUIRED, 1)], ids=["fit", "not"])
def test_a_queued_retry_is_checked_by_its_first_arguments(island, program, source, problems):
    shops = island.actors("shops", program(SOURCE).Shop, hosts=1)
    outside.faults.add("report")
    run = shops["busy"].report.start("a")
    reaches(run, "failed")
    reaches(shops["busy"].occupy.start(), "waiting")
    run.retry()
    check = check_runs(shops, program(source).Shop)
    assert (len(check.problems), check.calls) == (problems, [])
