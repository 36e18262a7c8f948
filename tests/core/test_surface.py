"""What the Legislator guarantees to the code that relays its pulses and wakes it."""

import random

import pytest

from paxos_ray.core import Legislator, Position
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Outcome, Received, Synchronize, Write
from tests.core.harness import PING, REPUBLIC, TIMEOUT, Island, citizen, cookie_of, government


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_wakeup_announces_every_pulse_and_nothing_else(seed: int) -> None:
    """If `wakeup` is None or in the future, `outbox` has no pulse. After a tick, and when the
    outbox is empty, `wakeup` is None or in the future, so no caller spins."""
    rng = random.Random(seed)
    island = Island("abc", "de", "fg", catch_up_entries=2, batch_entries=2)

    def drain(id: str) -> bool:
        carried = False
        for _ in range(500):
            legislator, now = island[id], island.now
            wakeup = legislator.wakeup
            pulse = legislator.outbox()
            if pulse is None:
                return carried
            assert wakeup is not None, f"{id} had a pulse, unannounced"
            assert wakeup <= now, f"{id} had a pulse {wakeup - now} ms before it said"
            carried = True
            if rng.random() < 0.03:
                continue  # the relay dies
            replies = island.deliver(pulse)
            if rng.random() < 0.05:
                replies[rng.choice(pulse.envelopes).to] = None
            island.answer(pulse, replies)
        raise AssertionError(f"pulses without end: {island.describe()}")

    for step in range(120):
        waking = [wakeup for id in island.alive() if (wakeup := island[id].wakeup) is not None]
        island.now = max(island.now + 1, min([*waking, island.now + 3 * PING]))
        for id in island.alive():
            legislator = island[id]
            for _ in range(rng.choice([0, 0, 0, 1, 5])):
                legislator.enqueue(island.now, REPUBLIC, step)
            if rng.random() < 0.1:
                legislator.confirm(island.now)
            if rng.random() < 0.02:
                island.join(f"n{step}")
                legislator.embark(island.now, REPUBLIC, citizen(f"n{step}"))
            if rng.random() < 0.02:
                legislator.emigrate(island.now, rng.choice(list(legislator.citizens or "a")))
            if rng.random() < 0.02:
                legislator.hand_over(island.now, rng.choice(list(legislator.citizens or "a")))
            if rng.random() < 0.02:
                legislator.unreachable(island.now, rng.choice(island.alive()))
        if step in (40, 80):
            island.crash(island.alive()[0])
        for _ in range(50):
            busy = False
            for id in island.alive():
                island.load(id)
                island.tick(id)
                busy = drain(id) or busy
            if not busy:
                break
        else:
            raise AssertionError(f"no rest: {island.describe()}")
        for id in island.alive():
            wakeup = island[id].wakeup
            assert wakeup is None or wakeup > island.now, f"{id} spins: {island.describe()}"
    island.check()


def test_a_batch_is_one_pulse_to_the_majority_only() -> None:
    """The leader sends to the majority only, however large the island is."""
    island = Island("abc", "de", "fghi")
    for n in range(10):
        island.enqueue("a", n)
    pulse = island.take("a")
    assert [envelope.to for envelope in pulse.envelopes] == ["b", "c"]
    assert all(isinstance(envelope.request, Write) for envelope in pulse.envelopes)
    assert len(pulse.envelopes[0].request.proposals) == 10
    assert island["a"].outbox() is None
    island.answer(pulse, island.deliver(pulse))
    follow = island.take("a")
    assert all(isinstance(envelope.request, Synchronize) for envelope in follow.envelopes)
    island.deliver(follow)
    assert island["b"].top == Position(9, 10)


def test_a_batch_is_limited_in_entries_and_in_bytes() -> None:
    island = Island("abc", batch_entries=3, batch_bytes=100)
    for size in (10, 10, 10, 10, 90, 50, 500, 1):
        island.enqueue("a", b"x" * size)
    sizes = []
    for _ in range(8):
        pulse = island["a"].outbox()
        if pulse is None:
            break
        request = pulse.envelopes[0].request
        if isinstance(request, Write):
            sizes.append([len(entry.body) for entry in request.proposals])
        island.answer(pulse, island.deliver(pulse))
    assert sizes == [[10, 10, 10], [10, 90], [50], [500], [1]]


def test_pulse_ids_are_unique_over_all_incarnations() -> None:
    """Two incarnations of one id, with different cookies, never use the same pulse id."""
    ids = set()
    for republic in ("one", "two"):
        legislator = Legislator("a", ping=PING, timeout=TIMEOUT)
        legislator.bootstrap(0, republic, {})
        legislator.embark(0, republic, citizen("b"))
        pulse = legislator.outbox()
        assert pulse is not None
        ids.add(pulse.id)
    assert len(ids) == 2


def test_a_lone_leader_commits_immediately() -> None:
    """A majority of one commits without messages, even before its outbox is read."""
    legislator = Legislator("a")
    legislator.bootstrap(0, REPUBLIC, {"zone": "x"})
    assert legislator.top == Position(1, 0)
    assert legislator.donor is None
    enqueued = legislator.enqueue(5, REPUBLIC, "x")
    read = legislator.confirm(7)
    assert legislator.outcomes() == (
        Outcome(enqueued.ticket, Position(1, 1)),  # type: ignore[arg-type]
        Outcome(read.ticket, Position(1, 1)),  # type: ignore[arg-type]
    )
    assert [entry.stamp for entry in legislator.log if entry.position.entry] == [5]


def test_every_receipt_has_one_outcome_when_the_leader_collapses() -> None:
    """Queued and sent entries, reads, additions and removals all get the response `retry`, once."""
    island = Island("abc", "de")
    island.enqueue("a", "written")
    island.take("a")
    keys = [
        island.enqueue("a", "queued"),
        island.confirm("a"),
        island.embark("a", "x"),
        island.emigrate("a", "d"),
    ]
    island["a"].unreachable(island.now, "b")
    island.collect("a")
    assert [island.outcomes[key] for key in keys] == [None] * 4
    assert len(island.outcomes) == 5
    assert island["a"].outcomes() == ()


def test_a_change_is_confirmed_when_a_later_leader_is_asked_again() -> None:
    """x was added and e removed under the leader a, which died before it could report that."""
    island = Island("abc", "de")
    island.embark("a", "x")
    island.emigrate("a", "e")
    island.join("x")
    island.run_until(lambda: "e" not in island["b"].citizens and "x" in island["b"].citizens)
    island.crash("a")
    island.run_until(lambda: bool(island.leaders()))
    leader = island.leaders()[0]
    again = [island.embark(leader, "x"), island.emigrate(leader, "e")]
    island.exhaust()
    assert all(island.outcomes[key] is not None for key in again)


def test_a_request_to_join_may_be_repeated() -> None:
    """Two requests to add the same citizen both get the receipt. With another cookie it is
    rejected."""
    island = Island("abc")
    first, second = island.embark("a", "x"), island.embark("a", "x")
    refused = island["a"].embark(island.now, REPUBLIC, citizen("x", "another"))
    assert not refused.accepted
    island.exhaust()
    assert island.outcomes[first] == island.outcomes[second] == Position(4, 0)


def test_a_change_of_government_is_spread_immediately() -> None:
    """All citizens to which the log is replicated learn the new government without time passing."""
    island = Island("abc", "de", "fg")
    island.embark("a", "x")
    island.exhaust()
    assert all("x" in island[id].citizens for id in "abcdefg")


def test_a_dead_member_of_the_majority_is_moved_to_the_minority_and_departs() -> None:
    island = Island("abc", "de")
    island.crash("c")
    island.enqueue("a", "x")
    island.run(5 * TIMEOUT)
    leader = island.leaders()[0]
    assert "c" not in island[leader].citizens
    current = island[leader].government
    assert current is not None
    assert len(current.parliament) == 3
    island.write_through()


def test_a_newcomer_that_never_acclimates_departs_after_a_limit() -> None:
    island = Island("abc", acclimation=3 * TIMEOUT, loads=False)
    island.join("x")
    island.embark("a", "x")
    island.run(2 * TIMEOUT)
    assert "x" in island["a"].citizens
    island.run(2 * TIMEOUT)
    assert "x" not in island["a"].citizens
    assert island["x"].donor is None or not island["x"].inspect().stateful


def test_an_island_grows_from_one_to_five_and_lets_two_be_constituents() -> None:
    """From the founder on, with nothing but the public methods."""
    island = Island("a")
    for id in "bcdefg":
        island.join(id)
        island.embark("a", id)
    island.run_until(lambda: len(island["a"].government.parliament) == 5)  # type: ignore[union-attr]
    island.run(TIMEOUT)
    current = island["a"].government
    assert current is not None
    assert (len(current.majority), len(current.minority), len(current.constituents)) == (3, 2, 2)
    assert set(current.acclimated) == set("abcdefg")
    assert all(island[id].top == island["a"].top for id in "bcdefg")
    position = island.write_through()
    island.run(TIMEOUT)
    assert island["a"].minimum == position
    assert len(island["g"].log) == 1


@pytest.mark.parametrize(("acclimated", "has_it"), [("abcd", True), ("abc", False)])
def test_a_citizen_added_as_acclimated_has_the_state(acclimated: str, has_it: bool) -> None:
    """Otherwise it would have to install a snapshot of what it has, and would get no vote until
    then."""
    current = government("ab", "c", "d", acclimated=acclimated)
    entry = Entry(current.position, Position(current.number - 1, 0), 0, current)
    newcomer = Legislator("d")
    newcomer.join(0, REPUBLIC, cookie_of("d"))
    request = Synchronize(
        REPUBLIC, "c", cookie_of("c"), "d", cookie_of("d"), current.ballot, current.position,
        Position(0, 0), (entry,), current, None, True,
    )  # fmt: skip
    reply = newcomer.receive(0, request)
    assert isinstance(reply, Received)
    assert newcomer.stateful is has_it
    assert (newcomer.donor is None) is has_it
    assert reply.report.loading == (() if has_it else ("d",))


@pytest.mark.parametrize("pending", [False, True], ids=["at rest", "its handover is written"])
def test_a_hint_that_the_leader_is_dead_starts_an_election_immediately(pending: bool) -> None:
    island = Island("abc", "de", "f")
    if pending:
        island["a"].emigrate(island.now, "a")
        island.deliver(island.take("a"))
        assert island["b"].register is not None
    island.crash("a")
    for id in "bcdef":
        island[id].unreachable(island.now, "a")
    assert island["b"].collapsed
    island.run_until(lambda: island.leaders() == ["b"], ms=TIMEOUT // 2)
    island.write_through()


def test_wrong_hints_of_death_only_cost_an_election() -> None:
    island = Island("abc", "de")
    for id in "abcde":
        for other in "abcde":
            island[id].unreachable(island.now, other)
    island.run_until(lambda: len(island.leaders()) == 1, ms=5 * TIMEOUT)
    island.run(2 * TIMEOUT)
    island.write_through()
    assert all(island[id].top == island["a"].top for id in island["a"].citizens)


def test_it_hurries_while_a_citizen_is_missing_more_than_a_pulse_can_bring() -> None:
    """Otherwise a busy leader would soon have to wait, because its log is full."""
    island = Island("ab", "c", catch_up_entries=2, batch_entries=2, log_bytes=4_000)

    def carry(id: str, answered: bool = True) -> list[bool]:
        hurried = []
        while (pulse := island[id].outbox()) is not None:
            hurried.append(island[id].hurries)
            replies = island.deliver(pulse) if answered else {}
            island.answer(pulse, replies)
        return hurried

    for number in range(5):
        island.enqueue("a", number)
    assert not any(carry("a")), "b gets all of them at once"
    assert carry("b") == [True, True, False], "c gets two at a time"
    assert not island["b"].hurries
    for number in range(5):
        island.enqueue("a", number)
    carry("a")
    assert carry("b", answered=False) == [True]
    assert not island["b"].hurries, "c does not answer"
