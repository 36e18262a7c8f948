"""Neighbouring versions of the messages, also among the citizens of one island."""

import asyncio
import copyreg
import inspect
import os
import pickle
import re
import signal
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import is_dataclass, replace
from typing import Any, get_args, get_type_hints

import pytest
from pydantic import BaseModel

from paxos_ray import Position, launch
from paxos_ray.citizen import citizen
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.coordinator.coordinator import Coordinator
from paxos_ray.coordinator.deputy import Deputy
from paxos_ray.coordinator.relaying.members import launch as launch_citizen
from paxos_ray.core import Entry, messages
from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.messages import Denied, Lacks, Register
from paxos_ray.core.position import Ballot
from paxos_ray.wire import codec, fields, requests
from paxos_ray.wire import messages as wire
from paxos_ray.wire.codec import MARK, VERSION, seal, unseal, write_version
from paxos_ray.wire.environments import Environment, Origin
from paxos_ray.wire.errors import WrongVersion
from paxos_ray.wire.fields import BASELINE_VERSION, TAGS, class_of
from paxos_ray.wire.messages import (
    CallResult,
    EventRequest,
    LogExtract,
    Pace,
    Record,
    SessionOpened,
    TurnResult,
)
from paxos_ray.wire.reports import Identity, InitialState, IslandReport
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET
from tests.support import fake_cluster
from tests.support.fake_cluster import FakeCluster, until, write
from tests.support.soon import attempts

SOON_S = 60.0
MORE = "a field more"

Scenario = Callable[[FakeCluster], Any]


def is_fields_reducer(reduce: Any) -> bool:
    return getattr(reduce, "__module__", "") == fields.__name__


class Grown(fields._Reducers):
    """Pickles messages with an additional field."""

    def __missing__(self, cls: type) -> Callable[[Any], Any]:
        reduce = super().__missing__(cls)
        if cls not in AS_THEY_ARE:

            def further(message: Any) -> tuple[Any, ...]:
                made, fields = reduce(message)
                return made, (*fields, MORE)

            self[cls] = further
        return self[cls]


@contextmanager
def speaking(version: int, more: bool = True) -> Iterator[None]:
    """Let this process write messages of `version`. If `more` is true, each has an additional
    field."""
    before, tagged = dict(copyreg.dispatch_table), codec.reducers
    write_version(version)
    if more:
        codec.reducers = Grown()

    def grown(reduce: Callable[[Any], tuple[Any, ...]]) -> Callable[[Any], tuple[Any, ...]]:
        def further(message: Any) -> tuple[Any, ...]:
            made, (cls, fields) = reduce(message)
            fields = {**fields, MORE: 1} if isinstance(fields, dict) else (*fields, MORE)
            return made, (cls, fields)

        return further

    for cls, reduce in before.items():
        if more and is_fields_reducer(reduce):
            copyreg.pickle(cls, grown(reduce))  # type: ignore[arg-type]
    try:
        yield
    finally:
        copyreg.dispatch_table.clear()
        copyreg.dispatch_table.update(before)
        codec.reducers = tagged
        write_version(None)


class Ahead:
    """Wraps a citizen, so that it works as one of another version, whose messages have an
    additional field."""

    def __init__(self, citizen: Any, version: int) -> None:
        self.inner = citizen
        self.version = version

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.inner, name)

        def call(*arguments: Any) -> Any:
            with speaking(self.version):
                return method(*arguments)

        return call


MESSAGES = [
    TurnResult(
        (CallResult(0, "retry", ""),), 9, None, 5, True, "z", Position(9, 9), None, "republic"
    ),
    Lacks(None, None),
    SessionOpened(Position(9, 9), 60_000),
    Register(Ballot(9, "b"), ()),
    InitialState([], (), 9),
    Record(Position(9, 9), 5, b"body", 1, None),
    Settings(record="/dir"),
    TargetSize(3, 4),
    Government(
        position=Position(9, 0),
        majority=("b",),
        arrived={"b": Position(1, 0)},
        citizens={"b": Citizen(id="b", properties={"node": "n"}, cookie="b")},
    ),
]


@pytest.mark.parametrize("version", [BASELINE_VERSION, VERSION])
@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_an_unknown_field_is_ignored(message: Any, version: int) -> None:
    with speaking(VERSION + 1):
        sealed = seal(message, version=version)
    assert MORE.encode() in sealed
    assert unseal(sealed) == message


ACTORS = (citizen.Citizen, CitizenEndpoints, Coordinator, Deputy)
REQUESTS = [
    each for each in vars(messages).values() if messages.Request in getattr(each, "__bases__", ())
]
INSIDE = (*vars(wire).values(), LogExtract, messages.Reply, *REQUESTS)
"""Messages that are sent as bytes, so that the type hints of the actors' methods do not name
them."""

AS_THEY_ARE = {Position, Ballot, Entry, Origin, Environment}
FITTED = {Pace, LogExtract, EventRequest}
"""Messages that are sent as tuples. The reader adapts them to the fields that it knows."""


def has_fields(cls: Any) -> bool:
    if not isinstance(cls, type) or not cls.__module__.startswith("paxos_ray."):
        return False
    return hasattr(cls, "_fields") or is_dataclass(cls) or issubclass(cls, BaseModel)


def travelling(hint: Any, found: set[type]) -> set[type]:
    """Add to `found` all classes with fields that a value of the type `hint` can contain. Returns
    `found`."""
    for part in get_args(hint):
        travelling(part, found)
    if has_fields(hint) and hint not in found:
        found.add(hint)
        for part in get_type_hints(hint).values():
            travelling(part, found)
    return found


def test_all_messages_can_get_more_fields() -> None:
    found: set[type] = set()
    for each in INSIDE:
        travelling(each, found)
    for request in requests.CLASSES.values():
        for hint in (*request.__orig_bases__, *get_type_hints(request).values()):
            travelling(hint, found)
    for actor in ACTORS:
        for name, method in inspect.getmembers(actor, inspect.isfunction):
            if name == "__init__" or not name.startswith("_"):
                hints = get_type_hints(method)
                hints.pop("surroundings", None)  # a citizen gets these from its own process
                for hint in hints.values():
                    travelling(hint, found)
    assert found > {
        TurnResult,
        Register,
        InitialState,
        SessionOpened,
        Record,
        TargetSize,
        IslandReport,
        Government,
    }
    grows = {cls for cls in found if is_fields_reducer(copyreg.dispatch_table.get(cls))}
    assert found - grows == AS_THEY_ARE | FITTED


def test_a_missing_field_has_its_default() -> None:
    reduce, (cls, fields) = copyreg.dispatch_table[Settings](Settings(island="shop"))  # type: ignore[misc]
    assert reduce(cls, fields[: Settings.__match_args__.index("island")]) == Settings()
    made, (cls, model) = copyreg.dispatch_table[Government](MESSAGES[-1])  # type: ignore[misc]
    del model["constituents"]
    assert made(cls, model) == MESSAGES[-1]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_a_message_names_no_module(message: Any) -> None:
    """Except for the function that reads it. So classes can move between modules."""
    sealed = seal(message, version=VERSION)
    assert unseal(sealed) == message
    assert set(re.findall(rb"paxos_ray[.\w]*", sealed)) <= {b"paxos_ray.wire"}


def test_a_tag_stands_for_one_type() -> None:
    assert len(set(TAGS.values())) == len(TAGS)
    assert all(class_of(tag).__name__ == name for name, tag in TAGS.items())


@pytest.mark.parametrize("version", [VERSION - 1, VERSION, VERSION + 1])
def test_neighbouring_versions_are_read(version: int) -> None:
    with speaking(version, more=False):
        sealed = seal(TargetSize(1, 2))
    assert unseal(sealed) == TargetSize(1, 2)


@pytest.mark.parametrize("version", [VERSION + 2, VERSION + 100])
def test_messages_of_distant_versions_are_rejected_unread(version: int) -> None:
    sealed = MARK + bytes([version]) + pickle.dumps(_Mine())
    with pytest.raises(WrongVersion, match=rf"version {version}\b.* version {VERSION}:") as caught:
        unseal(sealed)
    assert (caught.value.theirs, caught.value.own) == (version, VERSION)
    assert pickle.loads(pickle.dumps(caught.value)).theirs == version
    assert not _Mine.read


class _Mine:
    read = False

    def __reduce__(self) -> tuple[Any, ...]:
        return _read, ()


def _read() -> None:
    _Mine.read = True


@pytest.mark.parametrize("junk", [b"", MARK, b"junk", MARK + bytes([VERSION]) + b"junk"])
def test_invalid_messages_are_denied(junk: bytes) -> None:
    assert unseal(junk) == Denied("malformed")


@pytest.fixture
def run_scenario(monkeypatch: pytest.MonkeyPatch) -> Callable[[Scenario], None]:
    """Return a function that runs a coroutine with an empty `FakeCluster`."""

    def run(scenario: Scenario) -> None:
        async def whole() -> None:
            cluster = FakeCluster()
            await scenario(cluster)
            cluster.close()

        with fake_cluster.simulated_loop(monkeypatch) as loop:
            loop.run_until_complete(whole())

    return run


@pytest.mark.parametrize("ahead", ["a", "b", "bc", "ac"])
def test_citizens_one_version_apart_form_an_island(
    run_scenario: Callable[[Scenario], None], ahead: str
) -> None:
    """`a` leads, and the others install its snapshot."""

    async def scenario(cluster: FakeCluster) -> None:
        for id in "abc":
            cluster._add(id)
            if id in ahead:
                actor = cluster.actors[id]
                actor.endpoints = Ahead(actor.endpoints, VERSION + 1)  # type: ignore[assignment]
        arriving = ("b", "c")
        newcomers = {id: cluster.actors.pop(id) for id in arriving}
        router = await cluster.enter()
        for id in arriving:
            cluster.actors[id] = newcomers[id]
            cluster.introduce(router, id)
            await router.ask(wire.EMBARK, Citizen(id=id, cookie=f"{id}'s"))
            await until(router, lambda government, id=id: id in government.acclimated)
        await until(router, lambda government: len(government.parliament) == 3)
        for _ in range(20):
            await write(router)
        assert router.failure_handler.refused == {}

    run_scenario(scenario)


def test_a_citizen_two_versions_ahead_is_reported_and_the_others_continue(
    run_scenario: Callable[[Scenario], None],
) -> None:
    async def scenario(cluster: FakeCluster) -> None:
        await cluster.open()
        router = await cluster.enter()
        await write(router)
        actor = cluster.actors["c"]
        actor.endpoints = Ahead(actor.endpoints, VERSION + 2)  # type: ignore[assignment]
        for _ in range(20):
            await write(router)
        await asyncio.sleep(1.0)
        assert set(router.failure_handler.refused) == {"c"}
        assert f"version {VERSION + 2}" in router.failure_handler.refused["c"]
        assert f"version {VERSION}" in router.failure_handler.refused["c"]
        await write(router)

    run_scenario(scenario)


def launched(name: str, version: int) -> tuple[Any, str]:
    """Launch an island and an additional citizen of `version`, then kill the coordinator. After its
    restart it finds that citizen. Returns the island and the citizen's id."""
    island = launch(name, timeout_s=SOON_S)
    assert island.counter("count").increment(1, timeout_s=SOON_S) == 1
    status = island.status(timeout_s=SOON_S)
    id, settings = uuid.uuid4().hex[:8], replace(Settings(), limits=status.limits)
    identity = Identity(id, status.republic, uuid.uuid4().hex, founder=False)
    # The island will have one citizen too many. Unless the target names another, the new one may be
    # removed as soon as it has joined.
    leaving = island.government(SOON_S).parliament[-1:]
    target = island.ask("want", time.monotonic() + SOON_S, 3, leaving, 1)
    assert target.leaving == leaving
    launch_citizen(name, identity, settings, target, {"num_cpus": 0}, None, NO_SECRET, version)
    os.kill(status.coordinator_pid, signal.SIGKILL)
    return island, id


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_a_citizen_one_version_ahead_can_join_and_lead(name: str) -> None:
    island, id = launched(name, VERSION + 1)
    counter, count = island.counter("count"), 1
    for _ in attempts():
        if (government := island.government(SOON_S)).leader == id:
            break
        status = island.status(timeout_s=SOON_S)
        ready = id in government.parliament and status.shaped
        if ready and status.leader is not None and status.leader.id != id:
            os.kill(status.leader.pid, signal.SIGKILL)
        count += 1
        assert counter.increment(1, timeout_s=SOON_S) == count
    assert counter.increment(1, timeout_s=SOON_S) == count + 1
    assert counter.value(timeout_s=SOON_S) == count + 1
    eventual = counter.value.options(consistency="eventual").remote().result(SOON_S)
    assert eventual <= count + 1
    assert island.settled(timeout_s=SOON_S).leader.id == id


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_a_citizen_two_versions_ahead_is_reported_and_not_added(name: str) -> None:
    island, id = launched(name, VERSION + 2)
    for _ in attempts():
        if lines := [line for line in island.status().underway if id in line]:
            break
        island.counter("count").increment(1, timeout_s=SOON_S)
    assert f"version {VERSION + 2}" in lines[0] and f"version {VERSION}" in lines[0]
    assert id not in island.government(SOON_S).citizens
