"""Timeouts of calls to an island that does not respond."""

import asyncio
import inspect
from types import SimpleNamespace
from typing import Any

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, InvalidArguments, Limits, Overloaded, TimedOut, TooLarge
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.handles.counter import Counter
from paxos_ray.handles.objects import Handle
from paxos_ray.handles.standard import MachineMethod, StandardObject
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.replica.kinds import STANDARD
from paxos_ray.transport import object_refs

SOON_S = 30.0
ABOUT = {"class": "Desk", "methods": {"hold": False, "keep": True}, "argument_bytes": 1_000}


class Mute:
    """A client whose island returns only the responses in `answers`. Later calls stay pending."""

    island = "mute"
    island_id = IslandId(island)
    level = LEVEL
    limits = Limits(transaction_calls=3)
    link = SimpleNamespace(references=object_refs)

    def __init__(self, *answers: Any) -> None:
        self.core = self
        self.session = None
        self.flow_control = FlowControl()
        self.asked: list[Any] = []
        self._answers = list(answers)

    def write(self, operation: Any, patience_s: float | None = None) -> Response[Any]:
        if not self.flow_control.enter(1):
            self.flow_control.wait(1, patience_s)
        self.asked.append(operation)
        response: Response[Any] = Response()
        if self._answers:
            response.set_result(self._answers.pop(0))
        return response

    def read(self, query: Any, patience_s: float | None, consistency: str) -> Response[Any]:
        return self.write(query, patience_s)


def handles() -> list[Any]:
    client: Any = Mute()
    return [getattr(paxos_ray, each.__name__)(client, "x") for each in STANDARD]


def arguments_of(call: Any) -> dict[str, Any]:
    """Return a value for each required argument of a method."""
    arguments: dict[str, Any] = {}
    for name, parameter in inspect.signature(call).parameters.items():
        if name == "receipt":
            arguments[name] = 1, "", (), (1, 1), 0
        elif parameter.default is parameter.empty or name == "period_s":
            kind = str(getattr(parameter.annotation, "__value__", parameter.annotation))
            arguments[name] = (
                1
                if "int" in kind or name.endswith(("_ms", "_s"))
                else []
                if name in ("compares", "then", "values")
                else "a"
            )
    return arguments


@pytest.mark.parametrize("handle", handles(), ids=lambda handle: type(handle).__name__)
def test_each_call_of_a_standard_object_has_a_timeout(handle: StandardObject) -> None:
    names = [name for name, each in vars(type(handle)).items() if isinstance(each, MachineMethod)]
    assert len(names) >= 3
    for name in names:
        call = getattr(handle, name)
        assert "timeout_s" in inspect.signature(call).parameters
        with pytest.raises(TimedOut, match=r"no result within 0\.001 s; the call continues"):
            call(**arguments_of(call), timeout_s=0.001)
        with pytest.raises(InvalidArgument, match="timeout_s must be a number of seconds"):
            call(**arguments_of(call), timeout_s="soon")
        with pytest.raises(InvalidArguments, match=r"'timeout_s'; give it to `\.result"):
            call.remote(**arguments_of(call), timeout_s=1)


def test_calls_of_counters_and_users_objects_have_a_timeout() -> None:
    client: Any = Mute()
    counter, desk = Counter(client, "c"), Handle[Any](client, "desk", {**ABOUT, "parameters": {}})
    for call in (
        lambda limit_s: counter.increment(1, timeout_s=limit_s),
        lambda limit_s: counter.compare_and_set(1, 2, timeout_s=limit_s),
        lambda limit_s: counter.value(timeout_s=limit_s),
        lambda limit_s: desk.hold("ann", timeout_s=limit_s),
        lambda limit_s: desk.keep("ann", timeout_s=limit_s),
    ):
        before = len(client.asked)
        with pytest.raises(TimedOut, match="the call continues"):
            call(0.001)
        with pytest.raises(InvalidArgument, match="timeout_s must be a number of seconds"):
            call(-1)
        assert len(client.asked) == before + 1


def test_the_timeout_includes_waiting_for_capacity() -> None:
    client: Any = Mute()
    client.flow_control.set_limit(0)
    counter = Counter(client, "c")
    with pytest.raises(TimedOut, match=r"the call was not made within 0\.001 s"):
        counter.increment(1, timeout_s=0.001)
    with pytest.raises(Overloaded):
        counter.increment.options(overload="raise")(1, timeout_s=SOON_S)
    with pytest.raises(Overloaded):
        paxos_ray.Map(client, "m").put.options(timeout_s=0.001)("a", 1, timeout_s=SOON_S)
    assert client.asked == []


def test_the_parameters_of_an_object_s_methods_are_requested_once() -> None:
    description = {
        "kind": "object",
        "parameters": {"hold": ["who", "timeout_s"], "keep": ["value"]},
    }
    client: Any = Mute(description, "held", "kept")
    desk: Any = Handle(client, "desk", ABOUT)
    assert desk.hold("ann", timeout_s="any") == "held"
    assert desk.keep("ann", timeout_s=SOON_S) == "kept"
    assert [operation[1] for operation in client.asked] == ["describe", "hold", "keep"]


def test_a_transaction_with_too_many_calls_is_rejected_before_they_are_checked() -> None:
    client: Any = Mute(*[(True, [])] * 2)
    transaction = paxos_ray.Map(client, "x").transaction
    puts = [("put", "a", 1)] * 3
    transaction([("a", "exists", "==", False)] * 3, puts, puts)
    transaction([], then=puts)
    for arguments in (([], [object()] * 4), ([object()] * 4, [])):
        for call in (transaction, transaction.remote):
            with pytest.raises(TooLarge, match=r"at most 3 compares.*transaction_calls.*not 4"):
                call(*arguments)  # type: ignore[operator]
    with pytest.raises(TooLarge):
        asyncio.run(transaction.submit([], otherwise=[object()] * 4, then=[]))
    assert len(client.asked) == 2
