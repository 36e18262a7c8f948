"""Which actors `keep_idle_actors_s` deletes, and when."""

from math import inf

import pytest

from paxos_ray.machines.actors.runs import idle_actors
from paxos_ray.machines.actors.schema.answers import retention_in
from paxos_ray.machines.actors.schema.rows import AFTER, AT, CRON, DEAD, HANDLED, IDLE, USED
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, FAILED, WAITING
from tests.machines.actors.methods.played import Run

KEEP_MS = 1_000_000
SLACK_MS = KEEP_MS // 20 + 1
DUE_MS = KEEP_MS + 2 * SLACK_MS
LATE_MS = 100 * KEEP_MS


@pytest.fixture
def group(new_group):
    """One with the actor `sa`, and a host that watches its slots."""
    group = new_group(keep_idle_actors_s=KEEP_MS / 1000, max_waiting=20)
    group.replace_host(KEEP_MS)
    store(group, "sa")
    return group


def store(group, key, state=b"state"):
    group.commit(key, states=[(key, state, 1, b"")])


def questions(group, after_ms=0, keys=("sa",)):
    group.wait(after_ms)
    return sum(not mail.method for key in keys for mail in group.mail(key).values())


def consent(group, key="sa"):
    """Returns whether the actor is deleted then."""
    handled = [(number, HANDLED, "") for number, mail in group.mail(key).items() if not mail.method]
    group.commit(key, handled=handled, timers=[(key, 0, IDLE, 0, 0, "", "", b"")])
    return group.ask("inspect", key)["state"] is None


def give_work(group, kind):
    if kind == "timer":
        group.set_timer("sa", 7, AFTER, LATE_MS, 0, "job", "plain")
    elif kind in ("wall timer", "cron"):
        group.set_timer("sa", 7, AT, group.now_ms + LATE_MS, 0, "job", "plain")
        if kind == "cron":
            group.set_timer("sa", 7, CRON, group.now_ms + LATE_MS, 0, "", "", b"0 0 1 1 *\nUTC")
    elif kind == "run":
        group.begin("a").to(WAITING)
    else:
        number = group.change("post", "sa", "plain", b"", LATE_MS if kind == "delayed" else 0, 0)
        if kind == "dead":
            group.commit("sa", handled=[(number, DEAD, "an error")])


@pytest.mark.parametrize("kind", ["timer", "wall timer", "cron", "delayed", "post", "dead", "run"])
def test_an_actor_with_work_is_neither_deleted_nor_asked_about(group, kind):
    assert questions(group, DUE_MS) == 1
    give_work(group, kind)
    assert not consent(group)
    assert questions(group, 2 * DUE_MS) == 0


def test_an_idle_actor_goes_with_its_items_after_one_question(group):
    group.commit("sa", items=[("sa", 1, 1, False, (), ("sk",), (b"item",))])
    assert not consent(group), "it was not asked about"
    assert questions(group, DUE_MS - 1) == 0
    assert questions(group, 1) == 1
    assert questions(group, DUE_MS) == 1
    assert consent(group)
    assert group.summary("size") == 0
    assert retention_in(group.ask("summary"))["keep_idle_actors_s"].deleted == 1


@pytest.mark.parametrize(
    ("used_ms", "left_ms"), [(SLACK_MS, DUE_MS - SLACK_MS), (SLACK_MS + 1, DUE_MS)]
)
def test_a_use_puts_the_time_off_once_in_each_slack(group, used_ms, left_ms):
    group.wait(used_ms)
    group.set_timer("sa", 0, USED)
    assert questions(group, left_ms - 1) == 0
    assert questions(group, 1) == 1
    group.set_timer("sa", 0, USED)
    assert not consent(group)


def test_an_actor_that_does_not_exist_has_no_time(group):
    store(group, "sa", b"")
    group.set_timer("sb", 0, USED)
    assert group.summary("size") == 0


def test_a_failed_run_among_many_keeps_its_actor_until_it_is_deleted(group, monkeypatch):
    monkeypatch.setattr(idle_actors, "ROWS_PER_ENTRY", 2)
    for id in "12345":
        Run(group, "sa", id).begin(COMPLETED)
    failed = group.begin("a", "6").to(FAILED)
    assert [questions(group, ms) for ms in (DUE_MS, 0, 0, 0)] == [0, 0, 0, 0]
    failed.change("delete_run")
    assert [questions(group, ms) for ms in (KEEP_MS - 1, 1, 0, 0)] == [0, 0, 0, 1]


def test_questions_take_a_tenth_of_the_space_for_messages(group):
    keys = "sa", "sb", "sc", "sd", "se"
    for key in keys:
        store(group, key)
    assert questions(group, DUE_MS, keys) == 3
    assert group.shop.replica.due() > group.shop.log.stamp
    assert consent(group)
    assert questions(group, 0, keys) == 3


@pytest.mark.parametrize("watch_ms", [0, KEEP_MS - 1, KEEP_MS + 1])
def test_only_the_time_counts_in_which_a_host_has_reported_uses(group, watch_ms):
    group.replace_host(watch_ms)
    assert questions(group, 2 * DUE_MS) == 0
    group.wait(KEEP_MS // 2)
    group.replace_host(KEEP_MS)
    assert questions(group, KEEP_MS - 1) == 0
    assert questions(group, 1) == 1


def test_a_claim_voids_a_question_for_a_minute(group):
    assert questions(group, DUE_MS) == 1
    assert questions(group, DUE_MS) == 1
    group.replace_host(KEEP_MS)
    assert not consent(group)
    assert questions(group, 59_999) == 0
    assert questions(group, 1) == 1


def test_a_setting_reaches_all_actors_and_leaves_nothing_when_it_ends(new_group, monkeypatch):
    monkeypatch.setattr(idle_actors, "ROWS_PER_ENTRY", 2)
    group = new_group()
    keys = "sa", "sb", "sc", "sd", "se"
    for key in keys:
        store(group, key)
    size = group.summary("size")
    group.change("set_retention", {"keep_idle_actors_s": KEEP_MS / 1000})
    assert group.summary("dismissed") == [group.host]
    group.replace_host(KEEP_MS)
    assert [questions(group, ms, keys) for ms in (DUE_MS - 1, 1, 0, 0)] == [0, 2, 4, 5]
    group.change("set_retention", {"keep_idle_actors_s": inf})
    assert group.summary("dismissed") == []
    assert not any(consent(group, key) for key in keys)
    assert group.summary("size") == size
    assert group.shop.replica.due() == group.shop.session_deadline


def test_a_longer_time_voids_the_questions(group):
    assert questions(group, DUE_MS) == 1
    group.deploy(keep_idle_actors_s=LATE_MS / 1000)
    assert not consent(group)
