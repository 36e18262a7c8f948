"""A workflow gets the error of a Ray task as a `RayTaskError`, and as the task's own exception."""

import errno
import pickle

import pytest
from ray.exceptions import RayTaskError

from paxos_ray.machines.user_code.exceptions import (
    TASK_MARK,
    as_task_error,
    pack_raised,
    raised_here,
)
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors

TASK = """
    from ray.exceptions import RayTaskError
    def task(work):
        try:
            work()
        except Exception as cause:
            error = RayTaskError("train", "Traceback", cause, "ray::train", 7, "127.0.0.1")
        raise error.as_instanceof_cause()
    def decline(): raise Declined("no")
"""

CATCHING = f"""{TASK}
    try:
        await step(task, decline)
    except RayTaskError as error:
        seen = isinstance(error, Declined), error.args, str(error), error.cause.args
    except Declined:
        seen = "only the cause"
    await step(note, seen)
    await context().receive("go")
    return seen
"""


def test_both_classes_match_also_in_a_replay(island, start):
    run = start(CATCHING)
    reaches(run, "waiting")
    island.kill_hosts()
    run.signal("go")
    assert run.result(SOON_S) == (True, ("no",), "no", ("no",))
    assert len(outside.notes) == 1


def test_an_error_that_was_recorded_before_an_upgrade_is_replayed_as_it_was(island, start):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "paxos_ray.durable.runtime.steps.step_outcomes.TASK_MARK", b""
        )  # as before 0.11
        run = start(CATCHING)
        reaches(run, "waiting")
    island.kill_hosts()
    run.signal("go")
    assert run.result(SOON_S) == "only the cause"


@pytest.mark.parametrize("retry_on", ["RayTaskError", "Declined", "lambda e: e.args == ('no',)"])
def test_retry_on_sees_both_classes_and_the_caller_gets_the_cause(start, retry_on):
    options = f"attempts=2, pause_s=0, retry_on={retry_on}"
    run = start(f"{TASK}\n    await step.options({options})(task, decline)")
    with pytest.raises(Exception, match="no") as raised:
        run.result(SOON_S)
    assert (type(raised.value).__name__, raised.value.args) == ("Declined", ("no",))
    assert len(run.steps()[0].attempts) == 2


def test_the_error_can_be_kept_in_the_state(island, start, caplog):
    run = start(f"""{TASK}
    try:
        await step(task, decline)
    except RayTaskError as error:
        self.error = error
    """)
    run.result(SOON_S)
    assert not caplog.records


def test_context_in_a_task_names_detached_steps(start):
    run = start(f"""{TASK}
    import contextvars
    await step(task, lambda: contextvars.Context().run(context))
    """)
    until(lambda: run.status().has_ended)
    assert "detached=True" in run.status().error
    with pytest.raises(Exception, match="detached=True") as raised:
        run.result(SOON_S)
    assert "replicated object" not in str(raised.value)


class Sealed(Exception):
    def __init_subclass__(cls):
        raise TypeError("it is final")


class WithCause(Exception):
    def __init__(self, *, cause):
        super().__init__(f"because of {cause}")
        self.cause = cause


@pytest.mark.parametrize(
    "cause",
    [
        Exception("plain"),
        KeyError("key"),
        FileNotFoundError(errno.ENOENT, "missing", "file"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
        ExceptionGroup("several", [KeyError(1)]),
        Sealed("sealed"),
        WithCause(cause="rain"),
    ],
    ids=lambda cause: type(cause).__name__,
)
def test_it_keeps_the_state_of_its_cause(cause):
    def state(error):
        names = ("args", "errno", "filename", "reason", "exceptions")
        return type(error).__name__, str(error), [repr(getattr(error, n, None)) for n in names]

    loaded = raised_here(pack_raised(cause))
    error = as_task_error(loaded)
    assert isinstance(error, RayTaskError)
    assert isinstance(error, type(cause))
    assert state(error) == state(cause) == state(pickle.loads(pickle.dumps(error)))
    assert error.cause == getattr(cause, "cause", loaded)


def test_earlier_releases_read_the_cause_from_the_payload():
    payload = pack_raised(KeyError(1)) + TASK_MARK
    assert repr(raised_here(payload)) == "KeyError(1)"
