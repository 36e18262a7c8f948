"""No stored call, and no value in a journal, gets a default in place of a renamed field."""

import pytest

from paxos_ray import InvalidArguments, check_runs
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflows import journal
from tests.durable import outside
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError"),
]

RENAMED = "`dry` is gone, as after a rename"
KINDS = {
    "dataclass": "@dataclasses.dataclass\nclass Job:",
    "attrs": "import attrs\n@attrs.define(slots=False)\nclass Job:",
    "pydantic": "import pydantic\nclass Job(pydantic.BaseModel):",
    "pydantic dataclass": "import pydantic\n@pydantic.dataclasses.dataclass\nclass Job:",
}
SOURCE = """
    dry: bool = False

def make(): return Job(dry=True)
def save():
    context().checkpoint(make())
    raise ValueError

class Shop:
    def clean(self, job): note(job.dry)
    def plan(self):
        context().after(60_000, self.clean, make(), name="later")
        context().cron("0 3 * * *", self.purge, make(), name="nightly")

    @workflow
    async def occupy(self): await go()

    @workflow
    async def purge(self, job=None): await step(note, (job or await context().receive("job")).dry)

    @workflow
    async def wait(self, source, job=None):
        if source == "continuation": context().continue_as_new("argument", make())
        if source == "result": job = await step(make)
        if source == "signal": job = await context().receive("job")
        if source == "checkpoint":
            saving = asyncio.create_task(step.options(attempts=2, pause_s=60)(save))
        await go()
        if source == "unread signal": job = await context().receive("job")
        return (job or make()).dry
"""


@pytest.fixture
def release(program):
    return lambda field, kind="dataclass": program(KINDS[kind] + SOURCE.replace("dry", field))


@pytest.mark.parametrize("kind", KINDS)
def test_stored_calls_do_not_start(island, release, kind):
    old = release("dry", kind)
    shops = island.actors("shops", old.Shop, hosts=1, attempts=1)
    shops["planned"].plan()
    reaches(first := shops["a"].occupy.start(), "waiting")
    queued = shops["a"].purge.start(old.make())
    shops["a"].clean.send(old.make())
    signalled = shops["a"].purge.start()
    signalled.signal("job", old.make())
    island.advance(0)
    new = release("dry_run", kind).Shop
    check = check_runs(shops, new)
    assert {run.id for run in check.problems} == {queued.id}
    assert sorted(call.timer or call.signal or call.method for call in check.calls) == [
        "clean",
        "job",
        "later",
        "nightly",
    ]
    assert all(RENAMED in each.error for each in (*check.problems, *check.calls))
    island.actors("shops", new)
    first.signal("go")
    assert RENAMED in reaches(queued, "failed").error
    island.advance(86_400_000)
    reaches(signalled, "waiting")
    assert any("did not receive this signal" in each.error for each in shops.dead())
    assert outside.notes == []


def test_a_run_that_waits_for_its_limit_does_not_start(island, release):
    old = release("dry")
    shops = island.actors("shops", old.Shop, hosts=1, max_runs=1)
    reaches(first := shops["a"].occupy.start(), "waiting")
    run = shops["b"].purge.start(old.make())
    island.advance(0)
    new = release("dry_run").Shop
    (problem,) = check_runs(shops, new).problems
    island.actors("shops", new)
    first.signal("go")
    assert reaches(run, "paused").error == problem.error
    assert outside.notes == []


def test_a_call_from_an_old_program_is_rejected(island, release):
    shops = island.actors("shops", release("dry_run").Shop, hosts=1)
    with pytest.raises(InvalidArguments, match=RENAMED):
        shops["a"].clean(release("dry").make())


@pytest.mark.parametrize("version", [3, journal.VERSION], ids=["earlier", "present"])
@pytest.mark.parametrize(
    "source", ["argument", "continuation", "result", "signal", "unread signal", "checkpoint"]
)
def test_an_open_run_pauses_and_can_be_pinned(island, release, monkeypatch, source, version):
    monkeypatch.setattr(journal, "VERSION", version)
    old = release("dry")
    shops = island.actors("shops", old.Shop, hosts=1)
    run = shops["a"].wait.start(source, old.make() if source == "argument" else None)
    if "signal" in source:
        run.signal("job", old.make())
    island.advance(0)
    reaches(run, "waiting")
    new = release("dry_run").Shop
    (problem,) = check_runs(shops, new).problems
    assert RENAMED in problem.error
    island.actors("shops", new)
    run.signal("go")
    assert reaches(run, "paused").error == problem.error
    run.pin()
    assert run.result(SOON_S) is True


@pytest.mark.parametrize("change", ["hosts", "settings", "code"])
def test_a_run_continues_after_an_earlier_release_gave_it_new_code(
    island, release, monkeypatch, change
):
    with monkeypatch.context() as earlier:
        earlier.setattr(journal, "VERSION", 3)
        earlier.setattr(ActorClass, "strictly", lambda code: code)
        run = island.actors("shops", release("dry").Shop, hosts=1)["a"].wait.start("result")
        reaches(run, "waiting")
        island.actors("shops", release("other").Shop)
        run.signal("wake")
        until(lambda: run.status().version == 2)
    if change == "hosts":
        island.kill_hosts()
    elif change == "settings":
        island.actors("shops", release("other").Shop, idle_s=7)
    else:
        run.pin()
        island.actors("shops", release("third").Shop)
    run.signal("go")
    assert run.result(SOON_S) is False
