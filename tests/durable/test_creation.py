"""`Actors.create`, which passes an actor its own constructor arguments."""

import asyncio
import os
import pickle
import sys
from typing import Any

import pytest

import paxos_ray
from paxos_ray import (
    ActorErased,
    ActorExists,
    Actors,
    DurableList,
    IdempotencyConflict,
    InvalidArgument,
    InvalidArguments,
    UnknownActor,
    context,
    query,
    step,
    workflow,
)
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.testing import LocalIsland
from tests.support.soon import SOON_S, until

unheard = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")


class Tally:
    def __init__(self, stride: int, *, report_to: Any = None) -> None:
        if stride < 0:
            raise ValueError("negative")
        self.stride = stride
        self.total = 0
        if report_to is not None:
            report_to.add.send()
            context().after(1_000, self.add)
        if stride == 13:
            raise ValueError("unlucky")

    def add(self) -> int:
        self.total += self.stride
        return self.total

    @query
    def read(self) -> int:
        return self.total

    def close(self) -> None:
        context().delete()

    def spawn(self, key: str, stride: int, fails: bool = False) -> None:
        context().actors.create.send(key, stride)
        context().actors[key].add.send()
        if fails:
            raise ValueError("changed my mind")

    @workflow
    async def wait(self) -> Any:
        return await context().receive("go")

    @workflow
    async def spawn_in_run(self) -> int:
        group = context().actors
        group.create.send("sent", 5)
        stepped = await step(group.create, "stepped", 6)
        await step.options(attempts=2)(_create_and_fail_once, group)
        await context().receive("go")
        return await step(stepped.add)

    @workflow
    async def create_without_step(self) -> None:
        context().actors.create("direct", 1)


def _create_and_fail_once(group: Actors[Tally]) -> None:
    group.create("retried", 7).wait.start()
    if context().attempt == 1:
        raise ConnectionError


@paxos_ray.replicated
class Registrar:
    def register(self, group: Any) -> None:
        group.create.send("ann", 2)


@pytest.fixture
def tallies(island: LocalIsland) -> Actors[Tally]:
    return island.actors("tallies", Tally, auto_create=False, attempts=3)


def test_each_actor_has_its_own_arguments(island, tallies):
    ann, bob = tallies.create("ann", 2), tallies.create("acme/bob", stride=3)
    assert (ann, bob) == (tallies["ann"], tallies["acme/bob"])
    assert len(tallies) == 2
    assert (ann.add(), bob.add()) == (2, 3)
    island.kill_hosts()
    assert (ann.add(), bob.add()) == (4, 6)


def test_create_replaces_the_group_arguments(island):
    tallies = island.actors("tallies", Tally, args=(1,))
    assert (tallies.create("ann", 2).add(), tallies["bob"].add()) == (2, 1)
    with pytest.raises(ActorExists):
        tallies.create("bob", 5)


def test_async_forms(tallies):
    async def create() -> list[Any]:
        create = tallies.create.options(idempotency_key="k")
        return [
            await tallies.create_async(1, 1),
            await create.remote(2, 2),
            await (await create.submit(3, 3)),
        ]

    assert [each.add() for each in asyncio.run(create())] == [1, 2, 3]


def test_an_existing_actor_is_an_error_unless_it_is_asked_for(tallies):
    tallies.create("ann", 2, get_if_exists=True).add()
    with pytest.raises(ActorExists, match="get_if_exists=True"):
        tallies.create("ann", 3)
    assert tallies.create("ann", 3, get_if_exists=True).add() == 4


def test_one_of_several_concurrent_creators_wins(island, tallies):
    groups = [island.another_client().actors("tallies") for _ in range(4)]
    responses = [group.create.remote("ann", stride) for stride, group in enumerate(groups)]
    until(lambda: all(each.done() for each in responses))
    (winner,) = [stride for stride, each in enumerate(responses) if each.error is None]
    assert sum(isinstance(each.error, ActorExists) for each in responses) == 3
    assert tallies["ann"].add() == winner


def test_a_retry_with_the_same_key_succeeds_until_the_actor_is_erased(tallies):
    create = pickle.loads(pickle.dumps(tallies.create.options(idempotency_key="first")))
    create("ann", 2).add()
    assert create("ann", 2).read() == 2
    with pytest.raises(IdempotencyConflict):
        create("ann", 3)
    assert tallies.erase("ann")
    with pytest.raises(ActorErased):
        create("ann", 2)
    assert "ann" not in tallies
    assert tallies.create("ann", 3).add() == 3


def test_an_actor_that_was_not_created_or_was_deleted_is_unknown(tallies):
    tallies.create("bob", 1)
    tallies.delete("bob")
    for key in ("ann", "bob"):
        for method in (tallies[key].add, tallies[key].read, tallies[key].wait):
            with pytest.raises(UnknownActor, match=r"create\(key"):
                method()
    assert list(tallies) == []
    assert tallies.create("bob", 4).add() == 4


def test_the_constructor_is_a_turn(island, tallies):
    boss = tallies.create("boss", 1)
    with pytest.raises(ValueError, match="unlucky"):
        tallies.create("ann", 13, report_to=boss)
    assert tallies.inspect("ann") is None
    ann = tallies.create("ann", 2, report_to=boss)
    island.advance(1_000)
    assert (boss.read(), ann.read()) == (1, 2)


def test_an_async_constructor_with_a_collection_and_a_transient_attribute(island):
    class Diary:
        async def __init__(self, first: str, timeout_s: int = 0) -> None:
            await asyncio.sleep(0)
            self.pages = DurableList([first, timeout_s])

        @paxos_ray.transient
        def title(self) -> str:
            return self.pages[0].upper()

        def read(self) -> Any:
            return self.title, list(self.pages)

    diary = island.actors("diaries", Diary, auto_create=False).create(1, "rain", timeout_s=7)
    island.kill_hosts()
    assert diary.read() == ("RAIN", ["rain", 7])


def test_a_constructor_whose_host_dies_takes_effect_once(island):
    class Slow:
        def __init__(self, starts: Any, inbox: Any) -> None:
            inbox.increment.send()
            if starts.increment.options(idempotency_key=os.urandom(8).hex())() == 1:
                sys.modules["tests.support.soon"].until(lambda: starts.value() > 1)

        def ping(self) -> str:
            return "pong"

    starts, inbox = island.counter("starts"), island.counter("inbox")
    response = island.actors("slow", Slow, auto_create=False).create.remote(1, starts, inbox)
    until(starts.value)
    island.kill_hosts()
    assert response.result(SOON_S).ping() == "pong"
    island.advance(0)
    assert (starts.value(), inbox.value()) == (2, 1)


def test_bad_input_changes_nothing(island, tallies):
    for create in (tallies.create, tallies.create.send):
        with pytest.raises(InvalidArguments, match="stride"):
            create("ann")
        with pytest.raises(InvalidArgument):
            create(1.5, 2)
        with pytest.raises(InvalidArgument, match="get_if_exists"):
            create("ann", 2, get_if_exists="yes")
    with pytest.raises(InvalidArgument):
        tallies.create.options(idempotency_key=7)
    with pytest.raises(InvalidArguments, match="auto_create=False"):
        island.actors("others", Tally)
    with pytest.raises(InvalidArgument, match="pass them to create"):
        island.actors("others", Tally, args=(1,), auto_create=False)
    with pytest.raises(InvalidArgument, match="need the class"):
        island.actors("tallies", auto_create=False)
    assert (list(tallies), tallies.waiting(), "others" in island.objects()) == ([], 0, False)
    assert tallies.create("ann", 2, timeout_s=SOON_S).add() == 2


def test_a_method_sends_a_creation_with_its_commit(island, tallies):
    ann = tallies.create("ann", 1)
    with pytest.raises(ValueError, match="my mind"):
        ann.spawn("bob", 2, fails=True)
    ann.spawn("cy", 3)
    island.advance(0)
    assert (list(tallies), tallies["cy"].read()) == (["ann", "cy"], 3)


def test_a_replicated_method_sends_a_creation(island, tallies):
    island.deploy("registrar", Registrar).register(tallies)
    island.advance(0)
    assert tallies["ann"].add() == 2


def test_a_creation_sent_to_an_existing_actor_is_dead_and_holds_up_nothing(island, tallies):
    tallies.create.send("ann", 2)
    tallies.create.send("ann", 3, get_if_exists=True)
    tallies.create.send("ann", 4)
    tallies["ann"].add.send()
    island.advance(0)
    (dead,) = tallies.dead()
    assert (dead.method, dead.args, dead.attempts) == ("<create>", (4,), 1)
    assert "ActorExists" in dead.error
    assert tallies["ann"].read() == 2


@unheard
@pytest.mark.parametrize("is_sent", [False, True])
def test_messages_and_runs_that_arrive_early_proceed_after_the_creation(island, tallies, is_sent):
    tallies["ann"].add.send()
    tallies["ann"].add.send()
    run = tallies["bob"].wait.start()
    run.signal("go", "done")
    island.advance(0)
    for key in ("ann", "bob"):
        (tallies.create.send if is_sent else tallies.create)(key, 2)
    island.advance(0)
    assert (tallies["ann"].read(), run.status().state) == (4, "completed")
    assert run.result() == "done"


@unheard
def test_early_messages_survive_a_failed_creation(island, tallies):
    tallies["ann"].add.send()
    tallies.create.send("ann", -1)
    tallies["ann"].add.send()
    island.advance(0)
    ann = tallies.create("ann", 2)
    island.advance(0)
    assert (ann.read(), [each.method for each in tallies.dead()]) == (4, ["<create>"])


@unheard
def test_work_for_an_actor_that_is_never_created_fails_visibly(island, tallies):
    tallies["ann"].add.send()
    run = tallies["bob"].wait.start()
    island.advance(60_000)
    assert "UnknownActor" in next(each.error for each in tallies.dead() if each.target == "ann")
    with pytest.raises(paxos_ray.PaxosError, match=r"create\(key"):
        run.result(SOON_S)


def test_a_creation_does_not_wait_for_an_open_run(island, tallies):
    create = tallies.create.options(idempotency_key="first")
    run = create("ann", 2).wait.start()
    for _ in range(2):
        island.advance(0)
        responses = [
            create.remote("ann", 2),
            tallies.create.remote("ann", 3, get_if_exists=True),
            tallies.create.remote("ann", 3),
        ]
        until(lambda responses=responses: all(each.done() for each in responses))
        assert [type(each.error) for each in responses] == [type(None), type(None), ActorExists]
        island.kill_hosts()
    run.signal("go", 1)
    assert run.result(SOON_S) == 1


@pytest.mark.parametrize("get_if_exists", [False, True])
def test_a_creation_stays_behind_its_callers_earlier_calls(island, tallies, get_if_exists):
    ann = tallies.create("ann", 2)
    run = ann.wait.start()
    island.advance(0)
    ann.close.remote()
    tallies.create.remote("ann", 5, get_if_exists=get_if_exists)
    added = ann.add.remote()
    assert ann.read() == 0  # so the calls have arrived
    run.signal("go")
    assert added.result(SOON_S) == 5


class Slow:
    def __init__(self, stride: int, gate: Any = None) -> None:
        self.stride = stride
        if gate is not None:
            gate.put("started", True)
            until(lambda: gate.get("open"))

    @query(waits=False)
    def peek(self) -> int:
        return self.stride

    @query
    def read(self) -> int:
        return self.stride


def test_a_query_that_does_not_wait_still_follows_a_creation(island):
    group, gate = island.actors("slow", Slow, args=(1,), hosts=1), island.map("gate")
    group.create.remote("ann", 7, gate)
    until(lambda: gate.get("started"))
    peeked = group["ann"].peek.remote()
    assert group["bob"].read() == 1  # so the query has arrived
    gate.put("open", True)
    assert peeked.result(SOON_S) == 7


def test_a_workflow_creates_actors_once_despite_retries_and_replays(island, tallies):
    run = tallies.create("ann", 1).spawn_in_run.start()
    island.advance(60_000)
    island.kill_hosts()
    run.signal("go")
    assert run.result(SOON_S) == 6
    assert (list(tallies), tallies.dead()) == (["ann", "retried", "sent", "stepped"], [])


def test_a_workflow_must_use_a_step_or_send(tallies):
    with pytest.raises(paxos_ray.NestedCall, match="step"):
        tallies.create("ann", 1).create_without_step()


def test_migrations_apply_only_to_actors_that_earlier_code_created(island, tallies):
    class NewTally(Tally):
        pass

    def double(tally: Tally) -> None:
        tally.stride *= 2

    tallies.create("old", 1)
    island.actors("tallies", NewTally, auto_create=False, migrate=double)
    tallies.create("new", 1)
    island.kill_hosts()
    assert (tallies.create("old", 5, get_if_exists=True).add(), tallies["new"].add()) == (2, 1)


def test_a_group_can_switch_modes(island):
    tallies = island.actors("tallies", Tally, args=(1,))
    tallies["ann"].add()
    island.actors("tallies", Tally, auto_create=False)
    version = tallies.status().version
    assert island.actors("tallies", Tally, auto_create=False).status().version == version
    assert tallies["ann"].add() == 2
    with pytest.raises(UnknownActor):
        tallies["bob"].add()
    island.actors("tallies", Tally, args=(1,), downgrade=True)
    assert tallies["bob"].add() == 1


def test_check_runs_compares_pending_creations_with_the_new_constructor(tallies):
    class NewTally(Tally):
        def __init__(self, stride: int, unit: str) -> None: ...

    tallies.create.options(delay_ms=60_000).send("ann", 2)
    assert paxos_ray.check_runs(tallies, Tally, auto_create=False).has_passed
    (call,) = paxos_ray.check_runs(tallies, NewTally, auto_create=False).calls
    assert "unit" in call.error


def test_an_old_log_replays_a_creation_as_an_error(island, monkeypatch):
    monkeypatch.setattr(Feature, "CREATED_ACTORS", LEVEL + 1)
    tallies = island.actors("tallies", Tally, args=(1,))
    with pytest.raises(AttributeError, match="no attribute 'create'"):
        island.deploy("registrar", Registrar).register(tallies)
    with pytest.raises(paxos_ray.UnknownMethod):
        tallies._write(Store.post, "sbob", "<create>", b"", 0, 0)
    assert (list(tallies), tallies.waiting()) == ([], 0)
