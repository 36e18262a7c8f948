"""`call` and `typed_method` find the method of a function, whatever its `__name__` is."""

from collections.abc import Callable, Iterator
from functools import wraps
from types import FunctionType
from typing import Any

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, testing, typed_method


def without_wraps(method: Any) -> Any:
    def run(self: Any) -> Any:
        return method(self)

    return run


class Base:
    def check(self) -> str:
        return "base check"

    def finish(self) -> str:
        return "base finish"


class Other:
    def run(self) -> str:
        return "borrowed"


@paxos_ray.replicated
class Job(Base):
    def run(self) -> str:
        return "run"

    @without_wraps
    def preview(self) -> str:
        return "preview"

    @without_wraps
    def _hidden(self) -> str:
        return "hidden"

    @wraps(run)
    def rehearse(self) -> str:
        return "rehearse"

    def _count(self) -> str:
        return "count"

    def check(self) -> str:
        return "check"

    def finish(self) -> str:
        return "finish"

    count = _count
    execute = run
    borrowed = Other.run
    base_finish = Base.finish


@pytest.fixture(params=["actor", "object"])
def job(request: pytest.FixtureRequest) -> Iterator[Any]:
    with testing.island() as island:
        is_actor = request.param == "actor"
        yield island.actors("jobs", Job)[1] if is_actor else island.deploy("job", Job)


def copy_of(function: Any) -> Any:
    """As a task gets a function that is pickled by value."""
    return FunctionType(function.__code__, function.__globals__, closure=function.__closure__)


@pytest.mark.parametrize(
    ("method", "result"),
    [
        (Job.preview, "preview"),
        (Job.rehearse, "rehearse"),
        (Job.count, "count"),
        (Job.execute, "run"),
        (Job().preview, "preview"),
        (Base.check, "check"),
        (copy_of(Job.check), "check"),
    ],
)
def test_the_right_method_is_called(job: Any, method: Callable[..., str], result: str) -> None:
    assert job.call(method).result() == typed_method(job, method)() == result


@pytest.mark.parametrize(
    "method", [Job.borrowed, Job.base_finish, Job._hidden, copy_of(Job.preview)]
)
def test_a_function_that_does_not_name_a_single_method_is_rejected(job: Any, method: Any) -> None:
    for call in (lambda: job.call(method), lambda: typed_method(job, method)):
        with pytest.raises(InvalidArgument, match="on the handle"):
            call()


def test_a_host_finds_the_method_in_its_own_copy_of_the_class() -> None:
    class Boss:
        def ask(self, job: Any) -> list[str]:
            return [job.call(each).result() for each in (Job.preview, Job.execute)]

    with testing.island() as island:
        job = island.actors("jobs", Job)[1]
        assert island.actors("bosses", Boss)[1].ask(job) == ["preview", "run"]


def test_two_copies_find_it_too() -> None:
    with testing.twice(Job) as job:
        assert job.call(Job.preview).result() == "preview"
