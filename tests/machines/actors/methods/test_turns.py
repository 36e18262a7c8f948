"""Messages, timers, items and hosts, at the edges of their rules."""

import pytest

from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER, Receipt
from paxos_ray.machines.actors.schema.retention_rows import DEFAULT_KEEP_S
from paxos_ray.machines.actors.schema.rows import AFTER, AT, DEAD, HANDLED
from paxos_ray.machines.actors.schema.run_rows import RESUME_RUN, RUNNING, WAITING
from paxos_ray.machines.actors.schema.step_rows import ASK, StepOrder
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.operations import REGISTRY
from tests.machines.actors.methods.played import Run, restored

MIB = 1 << 20


def publications(group, *operation):
    """The events of one change."""
    before = restored(group.shop.replica)
    group.change(*operation)
    return before.apply(group.shop.log.entries[-1]).events


def put(group, keys="", removed=(), is_draft=False, collection=0):
    row = "sa", collection, 1, is_draft, removed, tuple(keys), (b"item",) * len(keys)
    group.commit("sa", items=[row])


def page(group, start="", end="~", reverse=False, limit_bytes=MIB):
    start, end, keys, _ = group.ask("items", "sa", (0, start, end, reverse, limit_bytes))
    return start, end, "".join(keys)


def test_a_page_of_items_says_which_range_it_covers(group):
    put(group, "bdfh")
    two = 2 * (200 + len("b") + len(b"item"))
    assert page(group, "c", limit_bytes=two) == ("b\0", "h", "df")
    assert page(group, "a", limit_bytes=two - 1) == page(group, limit_bytes=0) == ("", "d", "b")
    assert page(group, "a", "g", True, two) == ("b\0", "g", "df")
    assert page(group, "c", "g", True) == ("c", "g", "df")
    _, epoch = group.fetch("epoch", slot_of("sa"))
    answers = [group.fetch("items", "sa", epoch + n, (0, "", "~", False, 1)) for n in (-1, 0, 1)]
    assert answers == [None, ("", "d", ["b"], [(1, b"item")]), None]


def test_sizes_follow_the_changes_of_an_actor(group):
    group.commit("sa", states=[("sa", b"state", 1, b"timers")])
    put(group, "abcde")
    put(group, "a", removed=(("b", "b\0"), ("x", "x\0"), ("c", "e")))
    item_bytes = len("2sa0:a") + len(b"item")
    assert group.ask("inspect", "sa")["collections"] == {0: 2 * (200 + item_bytes)}
    assert group.shop.replica.actor_bytes == len("sa" + "state" + "timers") + 2 * item_bytes
    group.change("post", "sa", "plain", b"", 0, 7)
    group.take_mail("sa", DEAD)
    group.change("post", "sa", "plain", b"", 0, 7)
    group.commit("sa", states=[("sa", b"", 1, b"")])
    assert (group.summary("size"), page(group)) == (2 * 207, ("", "~", ""))


def test_drafts_go_with_the_next_claim_of_their_slot_unless_their_turn_commits(group):
    put(group, "a", is_draft=True)
    put(group)
    put(group, "bc", is_draft=True)
    put(group, "d", is_draft=True)
    group.change("claim", group.host, [slot_of("sb")])
    assert page(group)[2] == "abcd"
    group.change("claim", group.host, [slot_of("sa")])
    assert page(group)[2] == "a"


@pytest.mark.parametrize("size", [2_048, 2_049])
def test_the_event_of_a_large_message_leaves_it_out(group, size):
    (event,) = publications(group, "post", "sa", "plain", b"payload", 0, size)
    assert ("payload" in repr(event)) == (size <= 2_048)


def test_the_first_timer_of_either_clock_is_due(group):
    group.wait(7)
    for id in (0, -1):
        group.set_timer("sa", id, AFTER, 1)
    assert group.shop.replica.pending() == []
    group.set_timer("sa", 1, AFTER, 30, 1, "often", "plain", b"1")
    group.set_timer("sa", 2, AT, group.now_ms + 20, 0, "noon", "plain", b"2")
    assert (group.shop.replica.due(), group.shop.replica.pending()) == (27, ["jobs"])
    assert group.change("post", "sa", "plain", b"3", 10, 1) == 0
    assert (group.shop.replica.due(), group.summary("timers")) == (17, 3)
    assert group.ask("timer_calls", False, "sa", 1) == [("sa", 1, "often", "plain", b"1")]
    assert group.ask("timer_calls", True, "", 0) == [("sa", 2, "noon", "plain", b"2")]
    group.wait(30)
    assert (group.summary("timers"), group.summary("bytes")) == (1, 3)


def test_messages_and_running_steps_are_pending_work(group):
    run = group.start("a")
    assert group.shop.replica.pending()
    run.begin()
    assert group.shop.replica.pending()
    run.to(WAITING)
    assert not group.shop.replica.pending()


@pytest.mark.parametrize(
    ("max_waiting", "size", "kept"),
    [(1, 0, 1), (7, 0, 3), (99, 128 * MIB, 1), (99, 128 * MIB - 1, 4)],
)
def test_a_periodic_timer_fills_half_of_the_limits_with_dead_messages(
    new_group, max_waiting, size, kept
):
    group = new_group(max_waiting=max_waiting)
    group.set_timer("sa", 7, AFTER, 1, 1, "often", "plain")
    group.change("deliver", "sb", "plain", b"", 0, size)
    for _ in range(4):
        group.wait(1)
        group.take_mail("sa", DEAD)
    assert group.summary("dead") == kept
    group.take_mail("sb", DEAD)
    assert len(group.ask("dead", 9)) == kept + 1


def test_a_new_owner_learns_which_turns_may_have_killed_hosts(group):
    def claim():
        (claimed,) = group.change("claim_with_crashes", group.host, [slot_of("sa")])
        return claimed[2:]

    group.change("register", "c")
    assert claim() == (0, 0, {}, 0)
    for _ in range(3):
        group.change("post", "sa", "plain", b"", 0, 0)
        group.commit("sa", starts=[("", 1), ("c", 5), ("ended", 1)])
        group.replace_host()
    assert claim() == (3, 2, {("", 1): 3, ("c", 5): 3}, 3)
    calls = group.shop.replica.extra_calls
    group.commit("sa", handled=[(1, HANDLED, "")], replies=[("c", 0, (5, 6), (b"", b""))])
    assert group.shop.replica.extra_calls - calls == 2
    assert claim() == (3, 2, {}, 3)


@pytest.mark.parametrize("numbers", [(), (3,), (3, 4)])
def test_a_receipt_does_not_count_as_a_call(group, numbers):
    group.change("register", "c")
    calls = group.shop.replica.extra_calls
    replies = (b"",) * len(numbers) + (Receipt(2, (1,)).pack(),)
    group.commit("sa", replies=[("c", 0, (*numbers, RECEIPT_NUMBER), replies)])
    commits = 1
    assert commits + group.shop.replica.extra_calls - calls == len(numbers)


def test_each_change_of_an_owner_starts_an_epoch(group):
    assert group.fetch("epoch", 0) == ("jobs-1", 1)
    for stranger in ("", "z"):
        group.change("release", stranger, [0])
        assert group.change("claim", stranger, [0]) == []
        assert not group.change("join", stranger, 1, "node", 1)
    assert [group.change("join", "jobs-1", 1, "node", pid) for pid in range(3)] == [0, 1, 0]
    assert group.summary("settled")
    assert publications(group, "release", "jobs-1", [0])
    assert group.fetch("epoch", 0) == ("", 2) and not group.summary("settled")
    group.change("remove", "jobs-1", "no module")
    assert (group.fetch("epoch", 1), group.summary("error")) == (("", 2), (1, "no module"))
    assert group.summary("hosts") == [("jobs-2", 1, "", 0, 0)]
    group.replace_host()
    assert group.summary("error") is None
    group.change("dismiss", [group.host])
    group.shop.replica.hold()
    assert group.fetch("epoch", 1) == ("", 4)
    assert group.summary("hosts") == group.summary("dismissed") == []


def test_a_held_island_takes_only_changes_that_need_no_host(group):
    parent = group.begin("a")
    child = group.begin("b", parent=parent.as_parent)
    group.shop.replica.hold()
    with pytest.raises(Exception, match="held"):
        group.change("scale", 2)
    parent.change("cancel_tree", False, False)
    assert child.change("change_listed", (), "actors.cancel_tree", (*child.name, False, False)) == [
        True
    ]
    assert group.summary("held")
    value_of(*group.shop.send((REGISTRY, "release", ())))
    assert len(group.summary("hosts")) == 1
    group.shop.replica.hold()


def test_the_status_has_the_declared_number_of_hosts(group):
    assert group.summary("declared") == 0
    group.change("scale", 3, True)
    group.change("scale", 128)
    assert (group.summary("declared"), len(group.summary("hosts"))) == (3, 128)


@pytest.mark.parametrize(
    "kind",
    ["state and failure", "items", "journal and version", "result or quota", "mail", "replies"],
)
def test_a_response_is_cut_off_after_a_megabyte(group, kind):
    large = bytes(10_000)
    slot = slot_of("sa")
    group.change("register", "c")
    group.change("post", "sa", "plain", large, 0, 0)
    group.commit(
        "sa",
        [Run(group, "sa", "r").row(RUNNING, entries=(large,))],
        [("sa", 0, 1, False, (), ("k",), (large,))],
        states=[("sa", large[:5_000], 1, large[5_000:])],
        replies=[("c", 0, (1,), (large,))],
        results=[("key", 1_000, bytes(16), large)],
    )
    request, count = {
        "state and failure": (("sa",), 102),
        "items": (("sa", 1, (0, "", "~", False, MIB)), 102),
        "journal and version": (("sa", 1, "r", 0), 102),
        "result or quota": (("key",), 104),
        "mail": ((slot, 0), 103),
        "replies": (("c", slot, 0), 102),
    }[kind]
    assert len(group.ask("fetch", [(kind, *request)] * 200)) == count


def test_malformed_arguments_are_rejected(group):
    run = Run(group, "sa", "r")
    for fields in (
        {"entries": ("text",)},
        {"output": ("text",)},
        {"children": (1,)},
        {"spent": (("one",),)},
        {"spent": (["a", "b"],)},
        {"orders": (tuple(StepOrder("unknown", "tag")),)},
        {"orders": ((ASK,),)},
        {"version": (1,)},
    ):
        with pytest.raises(InvalidArguments):
            run.to(RUNNING, **fields)
    for item in (
        ((), ("k",), ()),
        ((), (), (b"",)),
        ((), ("k",), ("",)),
        ((), ("~",), (b"",)),
        (("a",), (), ()),
    ):
        with pytest.raises(InvalidArguments):
            group.commit("sa", items=[("sa", 0, 1, False, *item)])
    for attributes in (
        ("t",),
        ["t", 0, ()],
        (1, 0, ()),
        ("", -1_001, ()),
        ("", 0, (("a", ""),) * 17),
        ("", 0, ("a",)),
    ):
        with pytest.raises(InvalidArguments):
            group.start("a", attributes=attributes)
    no_rows = "jobs-1", *[[]] * 8
    for operation in (
        ("commit_with_items", no_rows, [], None),
        ("commit_with_items", no_rows, [], [(0, *run.row("held"))]),
        ("commit_with_items", no_rows[1:], [], []),
        ("commit_with_permits", no_rows[1:], [], [], [], [], []),
        *(("scale", hosts) for hosts in (0, 129, 1.0)),
        *(("claim", "jobs-1", [slot]) for slot in (-1, 128, 1.0)),
        *(
            ("set_retention", times)
            for times in (
                [],
                {"x": 1},
                {"keep_runs_s": 0},
                {"keep_runs_s": -1},
                {"keep_runs_s": "1"},
            )
        ),
        *(("set_bounds", runs, {}, False) for runs in (-1, (1, 1, 1))),
        *(
            ("set_limits", None, limits, False)
            for limits in (
                [],
                {"": None},
                {1: None},
                {"a": (1,) * 6},
                {"a": (1, -1, 1)},
                {"a": [1] * 3},
            )
        ),
        ("notify_run", *run.name, RESUME_RUN, b"", True),
        ("keep_value", *run.name, "", 0, "actors.scale", (2,)),
        ("forget_attempt", run.name),
    ):
        with pytest.raises(InvalidArguments):
            group.change(*operation)
    assert group.summary("size") == 0
    group.start("a", attributes=("", 1_000, (("a", ""),) * 16))
    group.change("set_retention", dict.fromkeys(DEFAULT_KEEP_S, 0.5))


@pytest.mark.parametrize(
    "asked",
    [
        ("state and failure", "sa"),
        ("journal and version", "sa", 0, "r", 0),
        ("journal and version", "sa", 1, "r", 0),
        ("items", "sa", 0, (0, "", "~", False, 1)),
        ("epoch", 0),
        ("outdated", 0),
        ("replies", "ended", 0, 0),
        ("result or quota", "key"),
        ("view", "gone"),
        ("view", "jobs-1"),
    ],
)
def test_empty_responses_count_toward_the_limit_too(group, monkeypatch, asked):
    for limit, count in ((200, 2), (201, 3)):
        monkeypatch.setattr("paxos_ray.machines.actors.methods.fetch_methods.LOAD_BYTES", limit)
        assert len(group.ask("fetch", [asked] * 9)) == count
