"""What the standard pickle finds in the process of a detached step, and the advice in other steps.
`tests/libraries` has the same on Ray, with real libraries."""

import functools
import os
import pickle
import subprocess
import sys
import threading
import traceback
from importlib import import_module
from io import BytesIO

import pytest

from paxos_ray import step, testing, workflow
from paxos_ray.machines.user_code.by_value import pack_for_hosts

MODULE = """
import contextlib, dataclasses, functools, multiprocessing, pickle
import cloudpickle

ORIGIN = "file"

@dataclasses.dataclass
class Config:
    width: int

class Quiet(contextlib.ContextDecorator, contextlib.suppress):
    pass

def origin(_=None):
    return ORIGIN

def set_origin(value):
    global ORIGIN
    ORIGIN = value

@Quiet()
def decorated():
    pass

@functools.cache
def cached():
    pass

def copy(value):
    return pickle.loads(pickle.dumps(value))

def copy_from_file():
    return copy(Config(1)) == Config(1)

class Work:
    def by_name(self):
        for each in (Config, origin, decorated, cached):
            assert copy(each) is each
        assert copy(Config(1)) == Config(1)

    def in_pool(self):
        with multiprocessing.get_context("fork").Pool(1, set_origin, ["child"]) as pool:
            assert pool.map(origin, [1]) == ["child"]

    def for_ray(self):
        copy(origin)
        assert b"deployment" in cloudpickle.dumps(origin)

    def beside_the_file(self):
        import trained
        from trained import origin as from_file

        assert (origin(), from_file(), trained.origin()) == ("deployment", "file", "file")
        assert copy(from_file) is from_file
        for _ in range(2):
            assert copy(Config(1)) == Config(1)
            assert trained.copy_from_file()
"""

PROCESS = """
import sys
from paxos_ray.durable.states.class_table import ClassTable
from paxos_ray.machines.user_code.pickled_names import lend_names

table = ClassTable(sys.argv[1:], print)
work = table.load(sys.stdin.buffer.read())()
lend_names(table.functions | table.classes, table.imports)
assert "trained" not in sys.modules
"""


@pytest.fixture
def run_in_process(tmp_path, monkeypatch):
    (tmp_path / "trained.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    module = import_module("trained")
    module.ORIGIN = "deployment"
    code = pack_for_hosts([module.Work], BytesIO(), lambda _: None)
    del sys.modules["trained"]

    def run(lines, *imports):
        command = [sys.executable, "-c", PROCESS + lines, *imports]
        paths = os.pathsep.join([str(tmp_path), *sys.path])
        subprocess.run(command, input=code, env={**os.environ, "PYTHONPATH": paths}, check=True)

    return run


def test_pickle_finds_the_deployed_code_but_cloudpickle_and_imports_do_not(run_in_process):
    run_in_process(
        "work.by_name(); work.in_pool(); work.for_ray()\n"
        "from trained import origin; import trained\n"
        "assert origin() == trained.origin() == 'file'"
    )


def test_a_module_that_is_imported_in_a_function_can_be_pickled_too(run_in_process):
    run_in_process("work.beside_the_file()", "trained")


def test_a_ray_task_can_get_a_function_that_uses_such_a_module(run_in_process):
    run_in_process(
        "import cloudpickle, trained\n"
        "assert cloudpickle.loads(cloudpickle.dumps(lambda: trained.origin()))() == 'file'"
    )


@functools.cache
def square(x):
    return x * x


connection = None


def connect():
    global connection
    connection = threading.Lock()


def use_globals():
    return square(3) if connection else None


class Job:
    @workflow
    async def detach(self):
        await step(connect)
        detached = step.options(detached=True)
        return await detached(use_globals), await detached(square, 2)

    @workflow
    async def save(self):
        await step(lambda: pickle.dumps(use_globals))


def test_a_detached_step_does_not_take_the_global_variables_of_its_host():
    with testing.island() as island:
        assert island.actors("jobs", Job)["a"].detach() == (None, 4)


def test_the_error_of_pickle_in_a_step_says_what_to_write():
    with testing.island() as island, pytest.raises(pickle.PicklingError, match="from its file"):
        island.actors("jobs", Job)["a"].save()


class WorkerError(Exception):  # as that of Ray Train
    def __reduce__(self):
        return WorkerError, self.args


def test_the_advice_is_in_the_traceback_of_an_error_that_wraps_pickles_and_drops_its_notes():
    def train():
        raise WorkerError("a worker has failed with _pickle.PicklingError")

    class Trainer:
        @workflow
        async def fit(self):
            await step(train)

    with testing.island() as island, pytest.raises(WorkerError) as caught:
        island.actors("trainers", Trainer)["a"].fit()
    assert "from its file" in "".join(traceback.format_exception(caught.value))
