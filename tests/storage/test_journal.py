"""Which messages wait for a citizen's disk."""

from paxos_ray.core import Legislator
from paxos_ray.storage.journal import Journal
from tests.core.harness import Island


def test_what_a_citizen_commits_alone_waits() -> None:
    one, journal = Legislator("a"), Journal()
    one.bootstrap(0, "rome", {})
    change = journal.follow(one)
    assert change is not None and change.number == journal.commits == journal.pulses == 1
    one.enqueue(1, "rome", b"entry")
    assert journal.follow(one) is not None
    assert journal.commits == journal.replies == 2
    assert journal.follow(one) is None


def test_entries_go_out_while_they_are_written() -> None:
    island = Island("ab", "c")
    leader, journal = island["a"], Journal()
    journal.resume(leader)
    island.enqueue("a", b"entry")
    pulse = leader.outbox()
    assert pulse is not None and journal.follow(leader) is not None
    assert (journal.replies, journal.pulses, journal.commits) == (1, 0, 0)
    leader.sent(island.now, pulse, island.deliver(pulse))
    change = journal.follow(leader)
    assert change is not None and [entry.body for entry in change.committed] == [b"entry"]
    assert (journal.replies, journal.pulses, journal.commits) == (1, 0, 0)


def test_a_change_of_government_is_written_first() -> None:
    island = Island("ab", "c")
    leader, journal = island["a"], Journal()
    journal.resume(leader)
    island.join("d")
    island.embark("a", "d")
    pulse = leader.outbox()
    assert pulse is not None and journal.follow(leader) is not None
    assert (journal.replies, journal.pulses, journal.commits) == (1, 1, 0)
    leader.sent(island.now, pulse, island.deliver(pulse))
    assert journal.follow(leader) is not None
    assert journal.replies == journal.pulses == journal.commits == 2


def test_a_promise_is_written_before_it_is_given() -> None:
    island = Island("ab", "c")
    follower, journal = island["b"], Journal()
    journal.resume(follower)
    follower.unreachable(island.now, "a")
    pulse = follower.outbox()
    assert pulse is not None and journal.follow(follower) is not None
    assert journal.pulses == journal.replies == 1
