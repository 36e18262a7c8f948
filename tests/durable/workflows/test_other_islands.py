"""A step that uses another island gets a warning wherever a guarantee ends."""

from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import context, step, testing, workflow
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

OVERTAKES = "may overtake"
EXPIRED = "may be applied twice"
NO_CHILD = "is not its child"


class Hotel:
    def __init__(self):
        self.paid = 0

    @workflow
    async def book(self):
        await context().receive("confirmed")

    @workflow
    async def clean(self):
        pass

    @workflow
    async def haggle(self):
        while True:
            (await context().request("price")).reply(1)

    def pay(self):
        self.paid += 1

    @paxos_ray.query
    def payments(self):
        return self.paid


def hotel_on(name):
    return paxos_ray.attach(name).actors("hotels")["ritz"]


def give_up(wait):
    with pytest.raises(paxos_ray.TimedOut):
        wait(timeout_s=0.05)
    raise ConnectionError


USES = {
    "abandon a call": lambda name: give_up(hotel_on(name).book.remote().result),
    "abandon a run": lambda name: give_up(hotel_on(name).book.start().result),
    "finish a run": lambda name: hotel_on(name).clean.start().result(),
    "call": lambda name: hotel_on(name).pay(),
    "message": lambda name: hotel_on(name).pay.send(),
    "own key": lambda name: hotel_on(name).pay.options(idempotency_key="k")(),
    "query": lambda name: hotel_on(name).payments(),
    "counter": lambda name: paxos_ray.attach(name).counter("paid").increment(),
    "queue": lambda name: paxos_ray.attach(name).queue("paid").put(1),
    "signal": lambda name: paxos_ray.attach(name).actors("hotels").run("inn", "h").signal("s"),
    "ask": lambda name: paxos_ray.attach(name).actors("hotels").run("inn", "h").ask("price"),
    "start": lambda name: hotel_on(name).clean.start(),
    "join": lambda name: hotel_on(name).clean.options(if_open="join").start(),
    "call a workflow": lambda name: hotel_on(name).clean(),
    "send to a workflow": lambda name: hotel_on(name).clean.send(),
}


def use_and_fail(use, name):
    USES[use](name)
    raise ConnectionError


def use_and_fail_once(use, name):
    USES[use](name)
    if context().attempt == 1:
        raise ConnectionError


def unbook():
    pass


class Trip:
    @workflow
    async def undo(self, use, name, detached="", undo=True):
        with pytest.raises(ConnectionError):
            await step.options(detached=detached == "step")(use_and_fail, use, name)
        await step.options(undo=undo, detached=detached == "undo")(unbook)

    @workflow
    async def time_out(self, hotel, detached=False):
        with pytest.raises(paxos_ray.TimedOut):
            await step.options(timeout_s=0.05, detached=detached)(hotel.book)
        await step.options(undo=True)(unbook)

    @workflow
    async def retry(self, use, name, hours=0, detached=False):
        pause = timedelta(hours=hours)
        retried = step.options(attempts=2, pause_s=pause, max_pause_s=pause, detached=detached)
        await retried(use_and_fail_once, use, name)


@pytest.fixture
def islands():
    with testing.island("here") as here, testing.island("there") as there:
        for island in (here, there):
            island.actors("hotels", Hotel)["inn"].haggle.options(run_id="h").start()
        yield here, there


@pytest.fixture
def trip(islands):
    return islands[0].actors("trips", Trip)["ann"]


def warnings(caplog, text):
    return [message for message in caplog.messages if text in message]


@pytest.mark.parametrize("detached", ["", "step", "undo"])
@pytest.mark.parametrize("use", ["abandon a call", "abandon a run"])
def test_an_undo_may_overtake_abandoned_work(trip, caplog, use, detached):
    trip.undo(use, "there", detached, timeout_s=SOON_S)
    (warning,) = warnings(caplog, OVERTAKES)
    assert "'there'" in warning


def test_an_undo_may_overtake_a_step_that_is_one_call(islands, trip, caplog):
    here, _ = islands
    run = trip.time_out.start(hotel_on("there"))
    until(lambda: here.advance(50, hanging="hotels.book") or run.status().has_ended)
    run.result()
    assert "unbook" in warnings(caplog, OVERTAKES)[0]


def test_an_undo_does_not_wait_for_a_local_actor_with_the_same_name(islands, trip):
    here, _ = islands
    hotel_on("here").book.start()  # occupies the local actor
    # A detached step's host knows only what the step calls, and not whether it has called.
    run = trip.time_out.start(hotel_on("there"), detached=True)
    until(lambda: here.advance(50, hanging="hotels.book") or run.status().has_ended)
    run.result()


@pytest.mark.parametrize("use", ["call", "finish a run"])
def test_finished_work_cannot_be_overtaken(trip, caplog, use):
    trip.undo(use, "there", timeout_s=SOON_S)
    assert not warnings(caplog, OVERTAKES)


def test_only_an_undo_is_warned_of_abandoned_work(trip, caplog):
    trip.undo("abandon a call", "there", undo=False, timeout_s=SOON_S)
    assert not warnings(caplog, OVERTAKES)


def retry_after(islands, trip, use, name, hours, detached=False, kills=False):
    here, there = islands
    run = trip.retry.start(use, name, hours, detached)
    here.advance(0)
    if kills:
        here.kill_hosts()
    there.advance(timedelta(hours=hours))
    here.advance(timedelta(hours=hours))
    run.result(SOON_S)


@pytest.mark.parametrize("use", ["call", "message", "counter", "queue", "signal", "ask", "join"])
def test_a_retry_after_a_day_may_repeat_a_call(islands, trip, caplog, use):
    retry_after(islands, trip, use, "there", hours=25)
    (warning,) = warnings(caplog, EXPIRED)
    assert "use_and_fail_once" in warning
    assert "'there'" in warning


@pytest.mark.parametrize("how", ["detached", "kills"])
def test_another_process_knows_the_age_of_a_step(islands, trip, caplog, how):
    retry_after(islands, trip, "call", "there", hours=25, **{how: True})
    assert warnings(caplog, EXPIRED)
    assert hotel_on("there").payments() == 2


@pytest.mark.parametrize(
    ("use", "name", "hours", "detached"),
    [
        ("call", "here", 25, False),
        ("call", "there", 22, False),
        ("call", "there", 22, True),
        ("query", "there", 25, False),
        ("own key", "there", 25, False),
    ],
)
def test_other_retries_get_no_warning(islands, trip, caplog, use, name, hours, detached):
    retry_after(islands, trip, use, name, hours, detached)
    assert not warnings(caplog, EXPIRED)
    if use == "call":
        assert hotel_on(name).payments() == 1


@pytest.mark.parametrize("use", ["start", "join", "call a workflow", "send to a workflow"])
def test_a_run_on_another_island_is_not_a_child(islands, trip, caplog, use):
    retry_after(islands, trip, use, "here", hours=1)
    retry_after(islands, trip, "call", "there", hours=1)
    retry_after(islands, trip, "message", "there", hours=1)
    assert not warnings(caplog, NO_CHILD)
    for _ in range(2):
        retry_after(islands, trip, use, "there", hours=1)
    (warning,) = warnings(caplog, NO_CHILD)
    for expected in ("use_and_fail_once", "tenant", "children=True", "expire"):
        assert expected in warning
