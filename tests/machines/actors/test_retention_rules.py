"""The store's part in retention and in failures, where a test island cannot show it."""

import pytest

from paxos_ray.machines.actors.runs.idle_actors import CLAIM_GRACE_MS
from paxos_ray.machines.actors.schema.answers import retention_in
from paxos_ray.machines.actors.schema.rows import HANDLED, IDLE
from paxos_ray.machines.actors.schema.run_rows import FAILED, RunRow
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY
from tests.machines.actors.group import KEY, SLOT, Store
from tests.machines.shop import Shop

KEEP_MS = 10 * CLAIM_GRACE_MS
CODE = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000}


@pytest.fixture
def store(log) -> Store:
    store = Store(Shop(log))
    store.change("deploy", "h", 0, {**CODE, "keep_idle_actors_s": KEEP_MS / 1000}, 1)
    watch(store)
    assert store.commit(1, states=[(KEY, b"state", 1, b"")])
    return store


def watch(store: Store) -> None:
    (host,) = store.hosts()
    assert store.change("join", host, 1, "node", 1)
    assert store.change("claim_and_watch", host, [SLOT], KEEP_MS)


def wait(store: Store, ms: int) -> int:
    """Returns the number of questions that wait then."""
    store.wait(ms)
    return store.ask("backlog")["waiting"]


@pytest.mark.parametrize("has_message", [False, True])
def test_a_message_after_the_question_keeps_the_actor(store: Store, has_message: bool) -> None:
    assert wait(store, 2 * KEEP_MS) == 1
    if has_message:
        store.post()
    assert store.commit(2, handled=[(1, HANDLED, "")], timers=[(KEY, 0, IDLE, 0, 0, "", "", b"")])
    assert store.ask("count", "", None) == has_message


def test_the_calls_that_have_waited_for_a_host_come_before_the_question(store: Store) -> None:
    wait(store, KEEP_MS + KEEP_MS // 20)
    store.change("remove", "h-1")
    watch(store)
    assert wait(store, CLAIM_GRACE_MS - 1_000) == 0
    assert wait(store, 2_000) == 1


@pytest.mark.parametrize("outage_ms", [KEEP_MS // 2, 5 * KEEP_MS])
def test_callers_get_time_to_return_after_an_outage_of_hosts(store: Store, outage_ms: int) -> None:
    wait(store, KEEP_MS // 2 + KEEP_MS // 20)
    store.change("remove", "h-1")
    wait(store, outage_ms // 2)
    store.change("remove", "h-2")  # it could not start
    wait(store, outage_ms // 2)
    watch(store)
    assert store.commit(1, handled=[(1, HANDLED, "")]), "the claim has voided any question"
    assert wait(store, min(outage_ms, KEEP_MS) - 1_000) == 0
    assert wait(store, 2 * CLAIM_GRACE_MS) == 1


def test_the_time_in_which_an_island_is_held_does_not_count(store: Store) -> None:
    store.shop.replica.hold()
    wait(store, 5 * KEEP_MS)
    store.shop.send((REGISTRY, "release", ()))
    watch(store)
    assert wait(store, KEEP_MS - 1_000) == 0
    assert wait(store, KEEP_MS) == 1


@pytest.mark.parametrize("level", [Feature.FAILURE_HANDLERS - 1, Feature.FAILURE_HANDLERS])
def test_failures_are_counted_from_their_feature_level_on(log, level: int) -> None:
    store = Store(Shop(log), level).start()
    host, epoch = store.fetch("epoch", SLOT)
    run = RunRow(SLOT, KEY, "id", "add", FAILED, entries=(b"start",))
    store.change("commit_with_items", (host, [(SLOT, epoch, 1)], *[[]] * 7), [], [run.plain()])
    assert store.ask("summary").get("failures", 0) == (level == Feature.FAILURE_HANDLERS)


def keep_s(store: Store) -> float:
    return retention_in(store.ask("summary"))["keep_runs_s"].keep_s


@pytest.mark.parametrize(
    ("level", "meanwhile_s"), [(Feature.RETENTION, 10), (Feature.KEPT_RETENTION, 50)]
)
def test_a_shorter_time_waits_for_a_host_from_its_level_on(
    log, level: int, meanwhile_s: int
) -> None:
    store = Store(Shop(log), level)
    store.change("deploy", "h", 0, {**CODE, "keep_runs_s": 50}, 1)
    store.join("h-1")
    store.change("deploy", "h", 1, {**CODE, "keep_runs_s": 10}, 1)
    assert keep_s(store) == meanwhile_s
    store.join("h-2")
    assert keep_s(store) == 10


def test_an_override_outlasts_an_earlier_deployment_and_a_rejected_one(store: Store) -> None:
    store.change("deploy", "h", 1, {**CODE, "keep_runs_s": 10}, 1)
    store.change("set_retention", {"keep_runs_s": 50})
    store.join("h-2")
    store.change("deploy", "h", 2, {**CODE, "keep_runs_s": 20}, 1)
    assert keep_s(store) == 50
    store.change("remove", "h-3", "no such library")
    assert keep_s(store) == 50


def test_a_held_island_takes_other_times_and_starts_no_host(store: Store) -> None:
    store.shop.replica.hold()
    store.change("set_retention", {"keep_runs_s": 50, "keep_idle_actors_s": 50})
    assert (keep_s(store), store.hosts()) == (50, {})
