"""The one-line summary of an island's progress towards its target."""

from paxos_ray.island.control import GROUP_FROM, summary
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.settings import Settings, TargetSize
from tests.core.harness import government


def summary_of(*underway: str) -> str:
    ruling = government("ab", "c", "de", number=7, acclimated="abcd")
    return summary(
        Progress("r", Settings(), TargetSize(2, 50), False, ruling, tuple("abcde"), underway, 1)
    )


def test_the_summary_has_the_numbers_and_the_work_under_way() -> None:
    assert summary_of("f installs the state", "g is being launched") == (
        "5 of 50 citizens (4 caught up), 3 of 5 voters, government 7/0; f installs the state; "
        "g is being launched"
    )


def test_many_citizens_in_the_same_state_are_counted() -> None:
    few = [f"{n} is being launched" for n in range(GROUP_FROM - 1)]
    assert summary_of(*few).endswith("; ".join(few))
    many = [*few, "last is being launched", "f installs the state"]
    assert summary_of(*many).endswith(
        f"; {GROUP_FROM} citizens: each is being launched; f installs the state"
    )


def test_the_summary_before_there_is_a_leader() -> None:
    nobody = Progress("r", Settings(), TargetSize(1, 3), False, None, (), (), 0)
    assert summary(nobody) == "no leader yet; the target is 3 citizens"
