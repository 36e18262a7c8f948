"""Calling a method of a handle on a real Ray, and what a call returns."""

import asyncio
import pickle
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any

import numpy as np
import pytest
import ray

import paxos_ray
from paxos_ray import InvalidArguments, Island, launch
from paxos_ray.island.legacy_handles import deployed

SOON_S = 90.0


@paxos_ray.replicated
class Desk:
    """The arguments of its methods have names that a handle could confuse with its own."""

    def __init__(self, name: str = "", cls: str = "", client: str = "") -> None:
        self.stored: Any = (name, cls, client)

    def hold(self, who: str, timeout_s: float = 1.0) -> tuple[str, float]:
        return who, timeout_s

    def names(desk, self: int, method: int, name: int, cls: int, args: int = 0) -> list[int]:  # noqa: N805
        return [self, method, name, cls, args]

    def anything(self, **given: Any) -> dict[str, Any]:
        return given

    def keep(self, value: Any, more: Any = None) -> Any:
        self.stored = value
        return value if more is None else (value, more)

    @paxos_ray.query
    def look(self, timeout_s: float | None = None) -> Any:
        return self.stored if timeout_s is None else timeout_s


@dataclass
class Frame:
    pixels: Any


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"calls-{uuid.uuid4().hex[:8]}", audit_s=0)
    yield island
    island.shutdown()


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@ray.remote
def _same(value: Any) -> Any:
    return value


@pytest.mark.parametrize(
    "misuse",
    [
        lambda response: ray.get(response),
        lambda response: ray.get([response]),
        lambda response: ray.wait(response),
        lambda response: ray.wait([response]),
        lambda response: _same.remote(response),
        lambda response: _same.remote([response]),
        lambda response: ray.put(response),
    ],
)
def test_ray_s_functions_say_how_to_use_a_response(island: Island, name: str, misuse: Any) -> None:
    response = island.counter(name).increment.remote(1)
    with pytest.raises((TypeError, ValueError), match=r"\.result\(\).*await.*result"):
        misuse(response)
    assert response.result(SOON_S) == 1


@pytest.mark.parametrize("consistency", ["linearizable", "session", "eventual"])
def test_a_counter_that_was_never_incremented_is_0(
    island: Island, name: str, consistency: Any
) -> None:
    value = island.counter(name).value.options(consistency=consistency)
    assert value(timeout_s=SOON_S) == 0
    assert value.remote().result(SOON_S) == 0
    assert paxos_ray.gather(value.remote(), value.remote()).result(SOON_S) == [0, 0]
    assert island.values([name, f"{name} 2"], SOON_S) == {name: 0, f"{name} 2": 0}
    assert name not in island.objects()


def test_an_argument_called_timeout_s_is_passed_to_the_method(island: Island, name: str) -> None:
    desk = island.deploy(name, Desk)
    handle: Any = island.get(name, Desk)
    unseen: Any = island.get(name)  # as in a program without the class
    for each in (desk, handle, unseen, pickle.loads(pickle.dumps(desk))):
        assert each.hold("ann", timeout_s=5) == ("ann", 5)
        assert each.hold("ann") == ("ann", 1.0)
        assert each.look(timeout_s=7) == 7
        assert each.hold.remote("ann", timeout_s=5).result(timeout_s=SOON_S) == ("ann", 5)
        # Other methods have no such argument: there it is the timeout of the call.
        assert each.keep(3, timeout_s=SOON_S) == 3
        assert each.anything(timeout_s=SOON_S, limit=4) == {"limit": 4}
        with pytest.raises(paxos_ray.InvalidArgument, match="a number of seconds"):
            each.keep(4, timeout_s="soon")
        assert each.look() == 3


def test_a_handle_of_an_earlier_release_can_be_used(island: Island, name: str) -> None:
    desk = island.deploy(name, Desk)
    about = {key: value for key, value in desk._about.items() if key != "parameters"}
    again = deployed(island.name, name, about, island.credentials)
    assert again.keep(3, timeout_s=SOON_S) == 3
    assert again.hold("ann", timeout_s=5) == ("ann", 5)


def test_arguments_may_have_any_name(island: Island, name: str) -> None:
    desk: Any = island.deploy(name, Desk, name="ann", cls="first", client="me")
    assert desk.look() == ("ann", "first", "me")
    given = {"self": 1, "method": 2, "name": 3, "cls": 4, "args": 5}
    assert desk.names(**given) == [1, 2, 3, 4, 5]
    assert desk.names.remote(**given).result(SOON_S) == [1, 2, 3, 4, 5]
    assert desk.call(Desk.names, **given).result(SOON_S) == [1, 2, 3, 4, 5]

    async def submit() -> Any:
        return await (await desk.names.submit(**given))

    assert asyncio.run(submit()) == [1, 2, 3, 4, 5]
    assert desk.call(method=Desk.keep, value=6).result(SOON_S) == 6, "as it was released"


@ray.remote
def _fails() -> None:
    raise LookupError("no frame")


@ray.remote
def _later(value: Any) -> Any:
    return value


def test_an_object_ref_is_resolved(island: Island, name: str) -> None:
    desk, notes, counter = island.deploy(name, Desk, ray.put("ann")), island.map(f"{name} 2"), None
    assert desk.look()[0] == "ann"
    frame = _later.remote([1, 2])
    assert desk.keep.remote(frame, more=ray.put(3)).result(SOON_S) == ([1, 2], 3)
    assert desk.keep(4, more=frame, timeout_s=SOON_S) == (4, [1, 2])
    notes.put("a", _later.remote({"b": 1}))
    assert notes.get(key=ray.put("a")) == {"b": 1}
    counter = island.counter(f"{name} 3")
    assert counter.increment(_later.remote(5)) == 5
    assert counter.compare_and_set(5, ray.put(6))

    async def calls() -> Any:
        waited = await (await desk.keep.submit(_later.remote(7), more=frame))
        return waited, await desk.keep.remote(ray.put(8))

    assert asyncio.run(calls()) == ((7, [1, 2]), 8)


def test_a_task_that_failed_fails_the_call_as_in_ray(island: Island, name: str) -> None:
    desk = island.deploy(name, Desk)
    failed = desk.keep.remote(_fails.remote())
    with pytest.raises(LookupError, match="no frame"):
        failed.result(SOON_S)
    with pytest.raises(LookupError, match="no frame"):
        desk.keep(_fails.remote(), timeout_s=SOON_S)
    with pytest.raises(LookupError, match="no frame"):
        island.deploy(f"{name} 2", Desk, _fails.remote())

    async def submit() -> Any:
        return await (await desk.keep.submit(_fails.remote()))

    with pytest.raises(LookupError, match="no frame"):
        asyncio.run(submit())
    assert desk.look() == ("", "", "")


@ray.remote(num_cpus=0)
class _Gate:
    """Returns its value once `let_go` is called."""

    def __init__(self) -> None:
        self.open = asyncio.Event()

    async def value(self) -> int:
        await self.open.wait()
        return 1

    async def let_go(self) -> None:
        self.open.set()


def test_waiting_for_the_value_of_an_argument_has_a_timeout(island: Island, name: str) -> None:
    desk, gate = island.deploy(name, Desk), _Gate.remote()
    value = gate.value.remote()
    with pytest.raises(paxos_ray.TimedOut, match="the call was not made"):
        desk.keep(value, timeout_s=0.05)
    with pytest.raises(paxos_ray.TimedOut, match="the call was not made"):
        desk.keep.options(timeout_s=0.05).remote(value)

    async def calls() -> int:
        with pytest.raises(paxos_ray.TimedOut, match="the call was not made"):
            await desk.keep.options(timeout_s=0.05).submit(value)
        with pytest.raises(paxos_ray.TimedOut, match=r"await method\.submit"):
            desk.keep.remote(value)
        submitted = asyncio.create_task(desk.keep.submit(value))
        await asyncio.sleep(0)  # the task begins to wait
        assert not submitted.done()
        gate.let_go.remote()
        return await (await submitted)

    assert asyncio.run(calls()) == 1


@pytest.mark.parametrize(
    "argument",
    [
        lambda reference: {"frame": reference},
        lambda reference: [0, (1, {reference})],
        lambda reference: Frame([reference]),
    ],
)
def test_an_object_ref_inside_a_value_is_refused(island: Island, name: str, argument: Any) -> None:
    desk = island.deploy(name, Desk)
    value = argument(ray.put("pixels"))
    for call in (lambda: desk.keep.remote(value), lambda: desk.keep(1, more=value)):
        with pytest.raises(InvalidArguments, match=r"ray\.get"):
            call()
    desk.keep({"frame": "ObjectRef is but a text here"})


def test_numbers_of_numpy_are_numbers(island: Island, name: str) -> None:
    counter = island.counter(np.str_(name))
    assert counter.increment(np.arange(5).sum()) == 10
    assert counter.increment.remote(np.int8(-1)).result(SOON_S) == 9
    assert counter.compare_and_set(np.int64(9), np.uint8(3), timeout_s=np.float32(SOON_S))
    assert type(counter.value()) is int
    with pytest.raises(paxos_ray.InvalidArgument, match="takes an integer"):
        counter.increment(np.float64(1.0))
    with pytest.raises(paxos_ray.InvalidArgument, match="takes an integer"):
        counter.increment(np.bool_(True))


def test_values_that_only_newer_citizens_support(island: Island, name: str) -> None:
    notes, eta = island.map(name), datetime(2026, 5, 1, 12, 30)
    assert notes.put("eta", {"at": eta, "price": np.float64(1.5)}) == 1
    assert notes.get("eta") == {"at": eta, "price": 1.5}

    async def calls() -> Any:
        await (await notes.put.submit("one", [eta]))
        await notes.put.remote("two", Decimal("1.5"))
        return await notes.get.remote("one"), await notes.get.remote("two")

    assert asyncio.run(calls()) == ([eta], Decimal("1.5"))


def test_an_object_ref_inside_a_plain_value_is_rejected(island: Island, name: str) -> None:
    notes = island.map(name)
    with pytest.raises(
        paxos_ray.InvalidArguments, match=r"args\[1\]\['frame'\] is an ObjectRef.*get"
    ):
        notes.put("a", {"frame": ray.put(1)})
    assert notes.count() == 0
