"""A step that a statement discards is rejected, in a new deployment or else in its run."""

import linecache
import sys
import textwrap
from importlib import import_module
from types import ModuleType

import pytest

import paxos_ray
from paxos_ray.durable.deploy import plans
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S

pytestmark = [
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
    ignores_unheard_errors,
]

PROGRAM = """
import asyncio
import paxos_ray
from paxos_ray import context, step

retrying = step.options(attempts=3)

def charge(cents):
    return cents

async def pay():
    await step(charge, 1)

async def forget():
    step(charge, 2)

class Base:
    async def _forget(self):
        step(charge, 3)

class Order(Base):
    patient = step.options(timeout_s=60)

    def _charge(self):
        return step(charge, 4)

    async def _pay(self):
        await self._charge()

    def _spawn(self):
        def create():
            return step(charge, 5)

        asyncio.create_task(create())

    @paxos_ray.workflow
    async def place(self):
{body}
        return "done"
"""


def text_of(body):
    return PROGRAM.format(body=textwrap.indent(body, 8 * " "))


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(body):
        path = tmp_path / "bare_orders.py"
        path.write_text(text_of(body))
        linecache.cache.pop(str(path), None)
        module = ModuleType("bare_orders")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(text_of(body), path, "exec"), vars(module))
        return module.Order

    return load


@pytest.mark.parametrize(
    "body",
    [
        "step(charge, 250)",
        "paxos_ray.step.options(attempts=2).options(key='k')(charge, 250)",
        "retrying(charge, 250)",
        "self.patient(charge, 250)",
        "careful = step.options(attempts=2)\nfor _ in 'ab': careful(charge, 250)",
        "from paxos_ray import step as run\nrun(charge, 250)",
        "async def branch(): step(charge, 250)\nawait branch()",
        "await forget()",
        "await self._forget()",
        "self._charge()",
        "self._pay()",
        "pay()",
    ],
)
def test_deployment_rejects_a_discarded_step(island, load, body):
    with pytest.raises(paxos_ray.InvalidClass, match=r"bare_orders.py:\d+.*`await`"):
        island.actors("orders", load(body))
    with pytest.raises(paxos_ray.UnknownObject):
        island.actors("orders").status()


@pytest.mark.parametrize(
    "body",
    [
        "await step(charge, 250); await self._pay(); await pay(); self._spawn()",
        "choices = [step(charge, 1), step(charge, 2)]; await choices[0]",
        "_ = step(charge, 250); step(charge, 1).close(); step.options(attempts=2)",
        "for step in (charge, abs): step(250)",
        "def call(step): step(250)\ncall(charge)",
        "run = step\nrun = charge\nrun(250)",
    ],
)
def test_steps_that_are_awaited_or_left_unused_on_purpose_work(island, load, body):
    assert island.actors("orders", load(body))[1].place(timeout_s=SOON_S) == "done"


def test_an_application_from_source_is_rejected_too(island, tmp_path, monkeypatch, request):
    (tmp_path / "bare_shop").mkdir()
    (tmp_path / "bare_shop" / "__init__.py").write_text(text_of("await forget()"))
    monkeypatch.syspath_prepend(tmp_path)
    request.addfinalizer(lambda: sys.modules.pop("bare_shop"))
    with pytest.raises(paxos_ray.InvalidClass, match="`await`"):
        island.actors("orders", import_module("bare_shop").Order, source=True)


def test_a_step_that_only_the_run_reveals_fails_it(island, load):
    orders = island.actors("orders", load("for run in [step]: run(charge, 250)"))
    run = orders[1].place.start()
    for _ in range(2):
        with pytest.raises(paxos_ray.InvalidClass, match=r"charge at .*`await`"):
            run.result(SOON_S)
        run.retry()
    reaches(run, "failed")
    island.actors("orders", load("await step(charge, 250)"))
    run.retry()
    assert run.result(SOON_S) == "done"
    assert [each.name for each in run.steps()] == ["charge"]


def test_stored_code_still_deploys_and_finishes_its_runs(island, load, monkeypatch):
    cls = load("await context().receive('go'); step(charge, 250)")
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(plans, "refuse_bare_steps", lambda _: None)
        earlier_release.setattr("paxos_ray.durable.workflows.journal.VERSION", 4)
        run = island.actors("orders", cls)[1].place.start()
        reaches(run, "waiting")
    island.actors("orders", cls, attempts=3)
    island.actors("orders", load("await context().receive('go')"))
    island.actors("orders", cls, downgrade=True)
    run.signal("go")
    assert run.result(SOON_S) == "done"
