"""Classes and functions have moved, but pickles and digests still name them as earlier releases
did. See `paxos_ray.released_names`."""

from __future__ import annotations

import pickle
import subprocess
import sys
import traceback
from importlib import import_module
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.durable.code.deployment import describe_code
from paxos_ray.durable.runtime.step_processes import StepJob
from paxos_ray.durable.states import state_pickling
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.released_names import NAMES
from tests.released.evaluation import evaluate, run_here
from tests.released.installed import COMMITS, SERVED

pytestmark = pytest.mark.slow

BEFORE_THE_MOVE = "0.5.0"
BEFORE_THE_MOVE_OF_DURABLE = "0.9.0"
WITH_LOOSE_MODULES = "0.12.0"

PUBLIC = """
from importlib import import_module
from importlib.util import find_spec

# The simulator's classes, which were never stored, are no longer in the package.
SIMULATOR = "Bounds CrewError Exploration Finding NotFailing Shrunk Summary Tally".split()
SIMULATOR += ["WorkerDied", "Workload"]

def public(kinds, *packages):
    modules = [import_module(name) for name in packages if find_spec(name)]
    return {
        (module.__name__, name): getattr(module, name)
        for module in modules
        for name in module.__all__
        if isinstance(getattr(module, name), kinds) and name not in SIMULATOR
    }
"""

SUBCLASSES = """
def family(cls):
    return {cls}.union(*map(family, cls.__subclasses__()))

public(type, "paxos_ray")  # imports all that a program can get errors from
errors = sorted(family(paxos_ray.PaxosError), key=str)
errors = [cls for cls in errors if "simulation" not in cls.__module__]
"""

USER_CLASS = """
import paxos_ray
from paxos_ray import LogEntry, NotHeld, StorageError, TimedOut, context, query
from paxos_ray.machines.map import Map

class Late(TimedOut, paxos_ray.OperationFailed):
    pass

def define():
    @paxos_ray.replicated
    class Ledger:
        def add(self):
            return context().now, LogEntry, Map, NotHeld, StorageError, Late, query, unbound

    return Ledger
    unbound = None

Ledger = define()
"""

USER_WORKFLOW = """
from paxos_ray import ActorContext, Run, RunContext, StepContext, context, step, workflow

class Job:
    @workflow
    async def work(self):
        await step(lambda: context(StepContext).call_id)
        return context(RunContext).run_id, ActorContext, Run
"""

STORED_JOBS = (
    Path(__file__).parent / BEFORE_THE_MOVE_OF_DURABLE / "classes" / "jobs.py"
).read_text()


@pytest.mark.parametrize("version", COMMITS)
def test_public_classes_that_an_earlier_release_pickled_are_found(version: str) -> None:
    packages = [f"paxos_ray{name}" for name in ("", ".chaos", ".core", ".machines", ".simulation")]
    classes = evaluate(version, PUBLIC, "public(type, *argument)", packages)
    assert len(classes) > 100
    for (module, name), cls in classes.items():  # loading them has shown that they exist
        assert getattr(import_module(module), name, cls) is cls


def test_an_earlier_release_finds_the_classes_that_it_knows() -> None:
    classes = run_here(PUBLIC)["public"](type, "paxos_ray")
    classes["paxos_ray", "NestedObjectRef"] = paxos_ray.NestedObjectRef  # no longer listed
    pickles = {name: pickle.dumps(cls) for name, cls in classes.items()}
    check = "{n: pickle.loads(argument[n]) is cls for n, cls in public(type, 'paxos_ray').items()}"
    found = evaluate(SERVED, PUBLIC, check, pickles)
    assert found["paxos_ray", "TimedOut"]
    assert all(found.values())


def test_each_subclass_of_a_public_error_is_found_by_both_releases() -> None:
    """Ray pickles the exception of a task, which may be of a private subclass."""
    source = f"{PUBLIC}\n{SUBCLASSES}"
    before = evaluate(BEFORE_THE_MOVE, source, "[pickle.dumps(cls) for cls in errors]")
    assert len(before) > 50
    again = [pickle.dumps(pickle.loads(pickled)) for pickled in before]
    assert evaluate(BEFORE_THE_MOVE, source, "[*map(pickle.loads, argument)] == errors", again)


def test_public_names_have_the_digests_that_they_had() -> None:
    """Otherwise an object that holds one would diverge between citizens of two releases."""
    source = f"{PUBLIC}\nfrom paxos_ray.machines.likeness import likeness"
    names = "public((type, type(public)), 'paxos_ray') | public(type, 'paxos_ray.machines')"
    before = evaluate(BEFORE_THE_MOVE, source, f"[(v, likeness(v)) for v in ({names}).values()]")
    assert [named for named, digest in before if structural_digest(named) != digest] == []


def test_a_class_has_the_fingerprint_that_it_had() -> None:
    """Otherwise deploying an unchanged class again would raise `AlreadyDeployed`."""
    source = f"{USER_CLASS}\nfrom paxos_ray.machines.fingerprint import fingerprint"
    before = evaluate(BEFORE_THE_MOVE, source, "fingerprint(Ledger)")
    assert fingerprint(run_here(USER_CLASS)["Ledger"]) == before


@pytest.mark.parametrize("name", ["stored_code", "_NoFinalizer"])
def test_hosts_of_both_releases_find_the_private_names_in_items_and_replies(name: str) -> None:
    released = f"from paxos_ray.durable.host.state_pickling import {name}"
    present = getattr(state_pickling, name)
    assert evaluate(BEFORE_THE_MOVE_OF_DURABLE, released, name) is present
    assert evaluate(BEFORE_THE_MOVE_OF_DURABLE, released, f"argument is {name}", present)


def test_a_host_and_a_detached_step_of_different_releases_find_the_class_of_the_job() -> None:
    released = "from paxos_ray.durable.step_processes import StepJob"
    assert evaluate(WITH_LOOSE_MODULES, released, "StepJob") is StepJob
    assert evaluate(WITH_LOOSE_MODULES, released, "argument is StepJob", StepJob)


def test_a_host_of_an_earlier_release_loads_the_step_of_a_new_class() -> None:
    step = paxos_ray.step.options(attempts=3)
    assert evaluate(SERVED, "", "argument._options.attempts", step) == 3
    assert pickle.loads(pickle.dumps(step.options(grace_s=1)))._options.grace_s == 1


@pytest.mark.parametrize(
    ("workflow", "release", "module"),
    [
        (USER_WORKFLOW, BEFORE_THE_MOVE_OF_DURABLE, "deployment"),
        # Before 0.18, the fingerprint of its attrs class varied by process on Python 3.14.
        (STORED_JOBS, "0.18.0", "code.deployment"),
    ],
    ids=["contexts", "jobs"],
)
def test_a_workflow_has_the_fingerprint_that_it_had(
    workflow: str, release: str, module: str
) -> None:
    """Otherwise deploying an unchanged class would replace its hosts."""
    source = f"{workflow}\nfrom paxos_ray.durable.{module} import describe_code"
    before = evaluate(release, source, "describe_code(Job, (), {})['fingerprint']")
    assert describe_code(run_here(workflow)["Job"], (), {})["fingerprint"] == before


def test_tracebacks_show_the_names_that_programs_import() -> None:
    exported = [getattr(paxos_ray, name) for name in paxos_ray.__all__]
    errors = [cls for cls in exported if isinstance(cls, type) and issubclass(cls, BaseException)]
    assert {cls.__module__ for cls in errors} == {"paxos_ray"}
    shown = traceback.format_exception_only(paxos_ray.TimedOut("late"))
    assert shown == ["paxos_ray.TimedOut: late\n"]


def test_no_released_module_hides_a_present_one() -> None:
    root = Path(paxos_ray.__file__).parents[1]
    files = [root / f"{name.replace('.', '/')}.py" for name in NAMES]
    assert [path for path in files if path.exists()] == []


def test_each_released_module_has_a_parent() -> None:
    """Otherwise a process cannot load a pickle that names it before importing the package."""
    for released in NAMES:
        import_module(released.rpartition(".")[0])


def test_each_released_name_is_found() -> None:
    for released, names in NAMES.items():
        for name in names:
            assert callable(getattr(import_module(released), name)) or name.isupper()


def test_inspecting_modules_imports_no_others() -> None:
    code = "import inspect, sys, paxos_ray; inspect.stack(); assert 'pydantic' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)
