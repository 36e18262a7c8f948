"""The endpoints for objects and durable actors, on an island in this process."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.cli.ui.objects import SHEETS
from paxos_ray.cli.ui.sheets import PAGE_ROWS
from paxos_ray.machines.replica.kinds import KINDS
from paxos_ray.machines.standard.messages import ObjectMessages
from paxos_ray.machines.standard.queue import Queue
from tests.cli.carts import Diary, Job
from tests.cli.ui.endpoints import Page, rows_of
from tests.support.soon import until


class Parcel:
    """Fails if it is unpickled while `is_watched` is set."""

    is_watched = False

    def __init__(self, weight: int) -> None:
        self.weight = weight

    def __setstate__(self, state: dict[str, Any]) -> None:
        assert not Parcel.is_watched
        vars(self).update(state)


class Cart:
    def add(self, parcel: Parcel) -> None:
        self.parcel = parcel
        paxos_ray.context().after(60_000, self.refuse, parcel, name="later")

    def refuse(self, parcel: Parcel) -> None:
        raise ValueError("too heavy")


@paxos_ray.replicated
class Till:
    def ring(self, amount: int) -> None:
        raise ValueError("closed")

    def now(self) -> datetime:
        return paxos_ray.context().now


@pytest.fixture
def shop() -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as island:
        yield island


@pytest.fixture
def page(shop: testing.LocalIsland) -> Page:
    return Page(shop)


def test_every_kind_is_listed_and_opened_without_a_majority_or_a_session(
    shop: Any, page: Page
) -> None:
    assert {*SHEETS, "actors"} == {*KINDS, "object"}
    for kind in KINDS.keys() - {"actors"}:
        shop._client.write(("", "create", (kind, kind))).result()
    shop.actors("actors", Cart)
    shop.deploy("object", Till)
    with shop.without_quorum():
        names = [name for name, *_ in rows_of(page.objects()["table"])]
        assert names == sorted([*SHEETS, "actors"])
        assert all(page.sheet(name) for name in names)
    assert page.client._client.session is None


def test_looking_at_what_does_not_exist_creates_nothing(shop: Any, page: Page) -> None:
    carts = shop.actors("carts", Cart)
    with pytest.raises(LookupError, match="no object named 'stock'"):
        page.sheet("stock")
    with pytest.raises(LookupError, match="no actor with the key 'ann'"):
        page.sheet("carts", key="text:ann")
    assert shop.objects() == {"carts": "actors"} and len(carts) == 0


def test_objects_are_searched_by_name_and_kind(shop: Any, page: Page) -> None:
    for number in range(PAGE_ROWS + 1):
        shop.counter(f"Sold {number:02}").increment(1_000 + number)
    shop.map("unsold").put("rope", 1)
    shop.map("stock").put("rope", 1)
    found = page.objects("sold", "counter")
    assert found["kinds"] == [("counter", "counter", PAGE_ROWS + 1), ("map", "map", 1)]
    rest = page.objects("sold", "counter", found["table"]["next"])["table"]
    assert (rows_of(rest), rest["next"]) == ([["Sold 50", "counter", "1,050", ""]], None)


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_pages_have_each_key_and_value_once(shop: Any, page: Page) -> None:
    keys = [f"k{number:03}" for number in range(2 * PAGE_ROWS + 1)]
    carts = shop.actors("carts", Cart, attempts=1)
    for key in ["a", *keys, "z"]:
        shop.map("map").put(key, 0)
        carts[key].add(Parcel(1))
    for key in keys:
        shop.list("list").append(key)
        shop.set("set").add(key)
        carts[key].refuse.send(Parcel(1))
    shop.advance(0)
    assert page.all_pages("map", "Keys", search="k") == keys
    assert page.all_pages("carts", "Actors", search="k") == keys
    assert page.all_pages("set", "Values") == list(map(repr, keys))
    assert page.all_pages("list", "Values") == list(map(str, range(len(keys))))
    assert page.all_pages("carts", "Dead messages") == [str(id + 1) for id in range(len(keys))]


def test_a_queue_shows_its_waiting_delayed_taken_and_dead_jobs(shop: Any, page: Page) -> None:
    jobs = shop.queue("jobs", attempts=1)
    jobs.put_many(["bad", "slow", b"next"])
    jobs.bury(jobs.take().delivery, "no ink")
    jobs.take()
    jobs.put_later("in two hours", 7_200_000)
    jobs.put_later("in an hour", 3_600_000)
    assert [row[0] for row in page.rows("jobs", "Delayed jobs, soonest first")] == ["5", "4"]
    assert page.rows("jobs", "Waiting jobs") == [["3", "b'next'", "0", "0"]]
    assert page.rows("jobs", "Jobs in progress")[0][:2] == ["2", "'slow'"]
    assert page.rows("jobs", "Dead jobs") == [["1", "'bad'", "1", "'no ink'"]]


def test_only_an_earlier_release_hides_delayed_jobs(
    shop: Any, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    def time_out(*_: object) -> None:
        raise paxos_ray.TimedOut("no answer")

    shop.queue("jobs").put_later("in an hour", 3_600_000)
    monkeypatch.setattr(Queue._queries["queue.delayed"], "function", time_out)
    with pytest.raises(paxos_ray.PaxosError, match="no answer"):
        page.sheet("jobs")
    monkeypatch.delitem(Queue._queries, "queue.delayed")
    sheet = page.sheet("jobs")
    assert sheet["Delayed"] == "1" and "Delayed jobs, soonest first" not in sheet


def test_a_group_shows_its_retention(shop: Any, page: Page) -> None:
    shop.actors("carts", Cart, keep_idle_actors_s=86_400)
    assert page.sheet("carts")["Idle actors"] == "kept for 1 day, 0 deleted"


def test_a_lock_shows_its_holder_and_those_that_wait(shop: Any, page: Page) -> None:
    for label in ("ann", "bob"):
        shop.another_client()._client.write(("door", "lock.acquire", (None, True, label))).result()
    assert page.sheet("door")["State"] == "held"
    assert page.rows("door", "Holder")[0][:2] == ["1", "'ann'"]
    assert page.rows("door", "Waiting for the lock")[0][:2] == ["2", "'bob'"]


def test_a_rate_limiter_shows_its_usage_and_waiters(shop: Any, page: Page) -> None:
    shop.rate_limiter("llm", 9_000, period_s=60).acquire(8_000, key="ann")
    shop._client.write(("llm", "rate_limiter.acquire", (2_000, "ann"))).result()
    assert page.sheet("llm")["Rate"] == "9,000 per 60 s"
    assert page.sheet("llm")["Usage"]["columns"] == ["Key", "Used", "Waiting"]
    assert page.rows("llm", "Usage") == [["'ann'", "8,000", "2,000"]]
    assert page.rows("llm", "Waiting for quota")[0][:3] == ["2", "'ann'", "2,000"]


def test_a_rate_limiter_shows_each_quota_and_its_pauses(shop: Any, page: Page) -> None:
    llm = shop.rate_limiter("llm", {"requests": (5, 1), "tokens": (9_000, 60)})
    llm.acquire({"tokens": 8_000}, key=0)
    llm.pause(3_600)
    assert page.sheet("llm")["Rate"] == "requests: 5 per 1 s, tokens: 9,000 per 60 s"
    assert page.rows("llm", "Usage")[0][:2] == ["0", "requests: 0, tokens: 8,000"]
    assert page.rows("llm", "Paused") == [["all keys", f"{llm.pauses()[0][1]:%F %T} UTC"]]


def test_a_pause_that_has_ended_is_hidden(shop: Any, page: Page, monkeypatch: Any) -> None:
    llm = shop.rate_limiter("llm", 5, period_s=1)
    llm.pause(3_600)
    ((_, end),) = llm.pauses()
    monkeypatch.setattr("paxos_ray.cli.ui.objects.datetime", SimpleNamespace(now=lambda _: end))
    assert "Paused" not in page.sheet("llm")


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_actors_and_their_messages_are_shown_without_running_their_code(
    shop: Any, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    carts = shop.actors("carts", Cart, attempts=2)
    for key in (7, "7", UUID(int=7)):
        carts[key].add(Parcel(3))
    carts[7].refuse.send(Parcel(4))
    shop.advance(1_000)
    carts["7"].refuse.send(parcel=Parcel(5))
    shop.advance(0)
    monkeypatch.setattr(Parcel, "is_watched", True)
    assert page.rows("carts", "Actors", search="7") == [["7", "integer"], ["'7'", "text"]]
    (dead,) = page.rows("carts", "Dead messages")
    assert dead.pop(4).endswith(" UTC")
    assert dead == ["1", "7", "refuse(Parcel(weight=4))", "2", "ValueError: too heavy", "Retry"]
    waiting = ["refuse(parcel=Parcel(weight=5))", "1"]
    assert page.rows("carts", "Waiting messages") == [["'7'", *waiting]]
    (row,) = page.rows("carts", "Waiting messages", key="text:7")
    assert row[:3] == [*waiting, "ValueError: too heavy"]
    key = page.sheet("carts")["Actors"]["rows"][-1][0]["link"]["key"]
    assert page.rows("carts", "State", key=key) == [["parcel", "Parcel(weight=3)"]]
    assert page.rows("carts", "Timers", key=key)[0][:2] == ["refuse", "later"]


def test_a_schedule_is_shown_with_its_next_time(shop: Any, page: Page) -> None:
    class Nightly:
        def begin(self) -> None:
            paxos_ray.context().cron("30 2 * * *", self.begin, zone="Asia/Tokyo", name="job")

    shop.actors("nightly", Nightly)["a"].begin()
    ((method, name, due, repeats),) = page.rows("nightly", "Timers", key="text:a")
    assert (method, name, repeats) == ("begin", "job", "30 2 * * * (Asia/Tokyo)")
    assert due.endswith("17:30:00 UTC")


def test_the_skipped_times_of_a_schedule_are_shown(shop: Any, page: Page) -> None:
    class Nightly:
        def begin(self) -> None:
            paxos_ray.context().cron("30 2 * * *", self.begin, name="job")

        @paxos_ray.workflow
        async def occupy(self) -> None:
            await paxos_ray.context().receive("done")

    nightly = shop.actors("nightly", Nightly)["a"]
    nightly.begin()
    run = nightly.occupy.start()
    shop.advance(2 * 86_400_000)
    run.signal("done")
    shop.advance(0)
    ((method, name, skipped),) = page.rows("nightly", "Skipped times", key="text:a")
    assert (method, name) == ("begin", "job")
    assert skipped.endswith("02:30 UTC")


def test_dead_messages_to_objects_are_shown(
    shop: Any, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    till = shop.deploy("till", Till)
    sent = till.now()
    till.ring.send(5)
    shop.advance(3_600_000)
    ((_, *call, _, died, _, _),) = page.rows("", "Dead messages")
    assert call == ["till", "ring(5)"]
    retries = datetime.fromisoformat(died.replace(" UTC", "Z")) - sent
    assert timedelta(minutes=10) < retries < timedelta(minutes=11)
    monkeypatch.delitem(ObjectMessages._queries, "messages.death_times")  # as in an earlier release
    assert page.rows("", "Dead messages")[0][4] == ""


def test_a_dead_message_links_to_an_actor_that_was_never_created(shop: Any, page: Page) -> None:
    shop.actors("jobs", Job, attempts=1)["ann"].fail.send()
    ((_, actor, *_),) = until(lambda: page.sheet("jobs")["Dead messages"]["rows"])
    assert page.sheet("jobs", key=actor["link"]["key"])["State"]["empty"] == "Not created yet."


def test_an_actor_leads_to_its_dead_messages(shop: Any, page: Page) -> None:
    jobs = shop.actors("jobs", Job, attempts=1)
    jobs["ann"].fail.send()
    until(jobs.dead)
    ((cell,),) = page.sheet("jobs", key="text:ann")["Dead messages"]["rows"]
    assert cell == {"text": "1 dead message", "link": {"object": "jobs"}}
    assert "Dead messages" not in page.sheet("jobs", key="text:bob")
    for key in range(PAGE_ROWS):
        jobs[key].fail.send()
    until(lambda: jobs.status().dead > PAGE_ROWS)
    ((text,),) = page.rows("jobs", "Dead messages", key="text:bob")
    assert text == "This actor may have some of the group's 51"


def test_running_turns_methods_and_last_errors(shop: Any, page: Page) -> None:
    jobs = shop.actors("jobs", Job)
    jobs["ann"].hang.send()
    jobs["bob"].fail.send()
    until(lambda: [row[:2] for row in page.rows("jobs", "Running turns")] == [["ann", "hang"]])
    until(lambda: "in hang" in str(page.rows("jobs", "Running turn", key="text:ann")))
    until(lambda: "no stock" in str(page.rows("jobs", "Waiting messages", key="text:bob")))
    until(lambda: [row[:3] for row in page.rows("jobs", "Methods")] == [["fail", "1", "1"]])
    for key in ("ann", "bob"):
        jobs.delete(key, force=True)


def test_a_collection_is_shown_in_pages(shop: Any, page: Page) -> None:
    shop.actors("diaries", Diary)["ann"].open()
    assert page.rows("diaries", "Collections", key="text:ann")[0][:3] == ["days", "list", "300"]
    title, where = "Items, in reverse order", {"key": "text:ann", "collection": "days"}
    assert page.all_pages("diaries", title, **where) == list(map(str, reversed(range(300))))
