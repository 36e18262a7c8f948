"""Programs that must behave the same on a real island and on one in this process."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

import paxos_ray
from paxos_ray import (
    InvalidArgument,
    InvalidArguments,
    NotHeld,
    OperationFailed,
    OutOfRange,
    QueueFull,
    TimedOut,
    UnknownObject,
    WrongKind,
)
from tests.machines.users import Inventory, OutOfStock, Reminders

LIMIT_S = 60.0


@paxos_ray.replicated
class Shelf:
    def keep(self, value: Any) -> None:
        self.value = value


def counters(island: Any) -> None:
    visits = island.counter("visits")
    assert visits.value() == 0
    assert [visits.increment(1), visits.increment(-3)] == [1, -2]
    several = [visits.increment.remote(1) for _ in range(500)]
    assert [response.result(LIMIT_S) for response in several] == list(range(-1, 499))
    assert island.values(["visits", "none"]) == {"visits": 498, "none": 0}
    assert visits.value.options(consistency="session")() == 498
    with pytest.raises(AttributeError, match=r"counter\.set\(5\)"):
        visits.value = 5
    assert (visits.set(7), visits.set.remote(-1).result(LIMIT_S), visits.value()) == (498, 7, -1)


def maps(island: Any) -> None:
    stock = island.map("stock")
    stock.put("rope", {"left": 5})
    stock.put("rope", 7)
    assert (stock.get("rope"), stock.get("sail"), stock.count()) == (7, None, 1)
    assert stock.increment("rope", 2) == 9
    with pytest.raises(WrongKind):
        island.queue("stock").offer(1)


def lists_and_sets(island: Any) -> None:
    losses, seen = island.list("losses"), island.set("seen")
    assert (losses.items(), losses.extend([3, 2, 1]), losses.append(None)) == ([], 3, 4)
    assert (losses.popleft(), losses.set(-1, 0), losses.items()) == (3, None, [2, 1, 0])
    with pytest.raises(IndexError, match="there is nothing at index 3: the list has 3 values"):
        losses.get(3)
    with pytest.raises(OutOfRange, match="the list is empty"):
        island.list("empty").pop()
    assert [seen.add(each) for each in ("a", 1, True, [1], "a")] == [True, True, True, True, False]
    assert (seen.members(), seen.remove([1]), seen.contains([1])) == (
        ["a", 1, True, [1]],
        True,
        False,
    )
    assert (seen.page(2), seen.page(2, 2)) == ((["a", 1], 2), ([True], None))


def locks(island: Any) -> None:
    lock = island.lock("till")
    with lock:
        assert lock.holder() is not None
    assert lock.holder() is None
    with pytest.raises(NotHeld):
        lock.release(1)
    held = island.semaphore("seats", 1)
    held.acquire(1)
    with pytest.raises(TimedOut):
        held.acquire(1, timeout_s=0.05)


def shared_locks(island: Any) -> None:
    lock = island.lock("board")
    with lock.held(shared=True) as one, lock.held(shared=True, label="b") as other:
        assert [(token, shared) for token, _, shared, *_ in lock.holders()] == [
            (one, True),
            (other, True),
        ]
        with pytest.raises(TimedOut):
            lock.acquire(timeout_s=0.05)
    with lock, pytest.raises(TimedOut):
        lock.acquire(shared=True, timeout_s=0.05)


def queues(island: Any) -> None:
    jobs = island.queue("jobs", 2)
    jobs.put("one")
    jobs.put("two")
    with pytest.raises(QueueFull):
        jobs.offer("three")
    with pytest.raises(TimedOut):
        jobs.put("three", timeout_s=0.05)
    taken = jobs.take(timeout_s=LIMIT_S)
    assert taken.value == "one"
    jobs.acknowledge(taken.delivery)
    assert jobs.size() == 1
    late, taking = [], island.queue("late").take
    thread = threading.Thread(target=lambda: late.append(taking(timeout_s=LIMIT_S)))
    thread.start()
    island.queue("late").put("here")
    thread.join(LIMIT_S)
    assert [taken.value for taken in late] == ["here"]


def jobs_that_fail(island: Any) -> None:
    jobs = island.queue("failing", attempts=2)
    first, second = jobs.put_many(["bad", "good"])
    for _ in range(2):
        taken = jobs.take(timeout_s=LIMIT_S)
        assert taken.id == first
        jobs.release(taken.delivery)
    assert jobs.take(timeout_s=LIMIT_S).id == second
    assert jobs.dead() == [(first, "bad", 0, 2, None)]
    assert (jobs.revive(first), jobs.dead(), jobs.ready()) == (1, [], 1)
    jobs.put("later", delay_ms=60_000)
    assert jobs.ready() == 1


def jobs_in_blocks(island: Any) -> None:
    jobs = island.queue("blocks")
    jobs.put_many(["answered", "again", "hopeless", "done"])
    with jobs.taking(timeout_s=LIMIT_S) as job:
        jobs.answer(job, 1)
    with jobs.taking(timeout_s=LIMIT_S) as job:
        jobs.retry(job.delivery, delay_ms=60_000)
    with jobs.taking(timeout_s=LIMIT_S) as job:
        jobs.bury(delivery=job)
    with jobs.taking(timeout_s=LIMIT_S) as job:
        assert jobs.renew(job) is None
    assert (jobs.size(), jobs.ready(), len(jobs.dead())) == (1, 0, 1)
    jobs.limit_attempts(1)
    torn = jobs.put("torn")
    with pytest.raises(ValueError, match="in two"), jobs.taking(timeout_s=LIMIT_S):
        raise ValueError("in two")
    assert jobs.dead()[1:] == [(torn, "torn", 0, 1, "ValueError: in two")]


def jobs_with_results(island: Any) -> None:
    jobs = island.queue("sums", attempts=1)

    def work() -> None:
        for _ in range(2):
            taken = jobs.take(timeout_s=LIMIT_S)
            jobs.answer(taken.delivery, sum(taken.value))
        jobs.bury(jobs.take(timeout_s=LIMIT_S), "an empty sum")

    thread = threading.Thread(target=work)
    thread.start()
    assert jobs.call([1, 2], timeout_s=LIMIT_S) == 3
    assert asyncio.run(jobs.call_async([4, 5], timeout_s=LIMIT_S)) == 9
    with pytest.raises(
        OperationFailed, match="has failed permanently, most recently with an empty sum"
    ):
        jobs.call([], timeout_s=LIMIT_S)
    thread.join(LIMIT_S)
    with pytest.raises(TimedOut, match="stays in the queue"):
        jobs.call([6], timeout_s=0.05)
    assert jobs.size() == 1
    number = jobs.request([7])
    assert jobs.collect(number) == ("waiting", 5), "it goes on"
    for _ in range(2):
        taken = jobs.take(timeout_s=LIMIT_S)
        jobs.answer(taken, "sum")
    assert jobs.collect(number) == ("answered", "sum")
    assert jobs.collect(number) == ("gone", None)


def own_classes(island: Any) -> None:
    stock = island.deploy("inventory", Inventory)
    assert stock.add("rope", 3) == 3
    assert paxos_ray.typed(island.get("inventory", Inventory)).add("rope", 1) == 4
    with pytest.raises(OutOfStock):
        stock.reserve("rope", 9)
    with pytest.raises(UnknownObject):
        island.get("nothing")
    assert island.objects()["inventory"] == "Inventory"
    island.retire("inventory")
    assert "inventory" not in island.objects()


def timers(island: Any) -> None:
    reminders = island.deploy("reminders", Reminders)
    reminders.set(0, "tea")
    reminders.cancel("nothing")  # time passes with the next entry
    assert [what for _, what in reminders.read()] == ["tea"]


def watches(island: Any) -> None:
    prices = island.map("prices")
    with prices.watch(timeout_s=LIMIT_S) as changes:
        prices.put("tea", 3)
        prices.delete("tea")
        seen = [next(changes) for _ in range(2)]
    assert [change.key for change in seen] == ["tea", "tea"]
    assert seen[0].event != seen[1].event
    with island.log(timeout_s=LIMIT_S) as entries:
        prices.put("milk", 1)
        entry = next(entry for entry in entries if entry.operations)
    assert [(each.object, each.method) for each in entry.operations] == [("prices", "put")]


def local_copies(island: Any) -> None:
    prices = island.map("local prices")
    prices.put("tea", 3)
    with prices.local_copy(timeout_s=LIMIT_S) as copy:
        assert dict(copy) == {"tea": 3}
        copy.wait_for(prices.put("milk", 1), LIMIT_S)
        assert list(copy) == ["milk", "tea"]


def local_answers(island: Any) -> None:
    stock, other = island.deploy("local stock", Inventory), island.counter("other")
    stock.add("rope", 5)
    with stock.left.local_copy("rope") as left, other.value.local_copy() as sold:
        assert (left.value, sold.value) == (5, 0)
        stock.add("rope", 2)
        assert left.wait_for(lambda n: n > 5, LIMIT_S) == 7
        # Comparing an array with a text raises an error.
        island.deploy("local shelf", Shelf).keep(np.zeros(3))
        other.increment(3)
        assert sold.wait_for(bool, LIMIT_S) == 3
        with pytest.raises(TimedOut):
            left.wait_for(lambda n: n > 7, 0.05)
        island.retire("local stock")
        with pytest.raises(UnknownObject):
            left.wait_for(lambda n: n > 7, LIMIT_S)
    with pytest.raises(InvalidArgument, match="only a query"):
        other.increment.local_copy(1)
    tags, wanted = island.set("local tags"), ["new"]
    tags.add(["new"])
    with tags.contains.local_copy(wanted, timeout_s=LIMIT_S) as there:
        wanted.append("old")  # the copy has its own
        with tags.size.local_copy() as size:
            tags.add("red")
            size.wait_for(lambda n: n == 2, LIMIT_S)
        assert there.value
        tags.add(wanted)
        tags.remove(["new"])
        there.wait_for(lambda is_there: not is_there, LIMIT_S)


def large_values(island: Any) -> None:
    pictures, others = island.large_map("pictures/1"), island.large_map("pictures")
    picture = bytes(range(256)) * 50_000
    assert (pictures.put("a", picture), pictures.put("a", picture), pictures.count()) == (1, 2, 1)
    others.put("1/a", None)
    assert (pictures.get("a") == picture, pictures.get("b", 7), others.get("1/a", 7)) == (
        True,
        7,
        None,
    )
    assert pictures.contains("a")
    assert {key: size > len(picture) for key, size in pictures.sizes().items()} == {"a": True}
    assert pictures.sizes("b") == {}
    with pytest.raises(InvalidArguments, match="'c' cannot be pickled"):
        pictures.put("c", threading.Lock())
    with pytest.raises(InvalidArgument, match="a key must be a text"):
        pictures.put(1, picture)
    assert (pictures.delete("a"), pictures.delete("a"), pictures.clear()) == (True, False, 0)
    assert (others.clear(), others.count()) == (1, 0)


def coroutines(island: Any) -> None:
    async def work() -> int:
        counter = island.counter("async")
        async with island.lock("async lock"):
            return await (await counter.increment.submit(2)) + await counter.value.remote()

    assert asyncio.run(work()) == 4


PROGRAMS: list[Callable[[Any], None]] = [
    *(
        counters,
        maps,
        lists_and_sets,
        locks,
        shared_locks,
        queues,
        jobs_that_fail,
        jobs_in_blocks,
        jobs_with_results,
        own_classes,
        timers,
    ),
    *(watches, local_copies, local_answers, large_values, coroutines),
]
