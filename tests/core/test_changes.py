"""Each row of the table of changes: as a pure function, and when the leader chooses it."""

from typing import Any

import pytest

from paxos_ray.core import Government, Position, changes
from paxos_ray.core.errors import InvalidGovernment
from paxos_ray.core.next_change import JoinRequest, LeaderView, next_change
from tests.core.harness import citizen, government


def seats(current: Government | None) -> str | None:
    """`ab|c|d`: majority, minority, constituents."""
    if current is None:
        return None
    return "|".join(
        "".join(ids) for ids in (current.majority, current.minority, current.constituents)
    )


def seated(text: str, **more: Any) -> Government:
    majority, minority, constituents = text.split("|")
    return government(majority, minority, constituents, **more)


# -- the functions -------------------------------------------------------------------------------


def test_found() -> None:
    current = changes.found(citizen("a"))
    assert current.position == Position(1, 0)
    assert seats(current) == "a||"
    assert current.acclimated == ("a",)
    assert current.arrived == {"a": Position(1, 0)}


def test_arrive() -> None:
    before = seated("ab|c|")
    after = changes.arrive(before, citizen("d"))
    assert seats(after) == "ab|c|d"
    assert after.position == Position(4, 0)
    assert after.arrived["d"] == Position(4, 0)
    assert after.citizens["d"].properties == {"name": "d"}
    assert "d" not in after.acclimated
    assert "d" in changes.arrive(before, citizen("d"), acclimated=True).acclimated
    assert seats(before) == "ab|c|"


def test_acclimate() -> None:
    before = seated("ab|c|d", acclimated="abc")
    after = changes.acclimate(before, "d")
    assert after.acclimated == ("a", "b", "c", "d")
    assert (seats(after), after.position) == ("ab|c|d", Position(5, 0))


def test_depart() -> None:
    before = seated("abc|de|fg")
    for id, expected in (("f", "abc|de|g"), ("d", "abc|e|fg")):
        after = changes.depart(before, id)
        assert seats(after) == expected
        assert id not in after.citizens
        assert id not in after.arrived
        assert id not in after.acclimated


def test_replace() -> None:
    after = changes.replace(seated("abc|de|fg"), "d", "g")
    assert seats(after) == "abc|ge|fd"


def test_exchange() -> None:
    assert seats(changes.exchange(seated("abc|de|"), "c", "d")) == "abd|ce|"
    after = changes.exchange(seated("abc|de|"), "a", "e")
    assert seats(after) == "bce|da|"
    assert after.leader == "b"


def test_hand_over() -> None:
    before = seated("abc|de|fg")
    assert seats(changes.hand_over(before, "b")) == "bac|de|fg"
    assert seats(changes.hand_over(before, "e")) == "eab|cd|fg"
    assert seats(changes.hand_over(before, "g")) == "gab|cd|ef"
    assert changes.hand_over(before, "g").citizens == before.citizens


def test_contract() -> None:
    assert seats(changes.contract(seated("abc|d|f"), "d")) == "ab|c|df"
    assert seats(changes.contract(seated("abc|d|f"), "c")) == "ab|d|cf"
    assert seats(changes.contract(seated("ab||"), "b")) == "a||b"


def test_promote() -> None:
    assert seats(changes.promote(seated("a||bcd"), ("b", "c"), "b")) == "ab|c|d"
    assert seats(changes.promote(seated("ab|c|de"), ("d", "e"), "c")) == "abc|de|"
    assert seats(changes.promote(seated("ab|c|de"), ("d", "e"), "e")) == "abe|cd|"


def test_elect() -> None:
    current = seated("abc|de|f")
    after = changes.elect(current, 9, "d", {"d": None, "e": None, "b": None})
    assert seats(after) == "dbe|ac|f"
    assert after.position == Position(9, 0)
    assert seats(changes.elect(current, 9, "c", dict.fromkeys("abcde"))) == "cab|de|f"
    assert after.citizens == current.citizens
    assert after.acclimated == current.acclimated


@pytest.mark.parametrize(
    "impossible",
    [
        lambda: changes.arrive(seated("ab|c|"), citizen("c")),
        lambda: changes.arrive(seated("ab|c|"), citizen("c", "another cookie")),
        lambda: changes.acclimate(seated("ab|c|"), "c"),
        lambda: changes.acclimate(seated("ab|c|"), "z"),
        lambda: changes.depart(seated("ab|c|"), "a"),
        lambda: changes.depart(seated("ab|c|"), "b"),
        lambda: changes.depart(seated("ab|c|"), "z"),
        lambda: changes.depart(seated("a||"), "a"),
        lambda: changes.replace(seated("ab|c|d"), "b", "d"),
        lambda: changes.replace(seated("ab|c|d"), "c", "b"),
        lambda: changes.replace(seated("ab|c|d"), "d", "c"),
        lambda: changes.replace(seated("ab|c|d"), "c", "z"),
        lambda: changes.exchange(seated("ab|c|d"), "c", "a"),
        lambda: changes.exchange(seated("ab|c|d"), "a", "d"),
        lambda: changes.exchange(seated("ab|c|d"), "a", "b"),
        lambda: changes.hand_over(seated("ab|c|d"), "z"),
        lambda: changes.contract(seated("ab|c|d"), "c"),
        lambda: changes.contract(seated("abc|d|e"), "a"),
        lambda: changes.contract(seated("abc|d|e"), "e"),
        lambda: changes.promote(seated("a||bc"), ("b", "z"), "b"),
        lambda: changes.promote(seated("a||bc"), ("b", "a"), "b"),
        lambda: changes.promote(seated("a||bc"), ("b", "c"), "a"),
        lambda: changes.promote(seated("a||bc"), ("b", "b"), "b"),
        lambda: changes.elect(seated("ab|c|d"), 9, "d", {"d": None}),
        lambda: changes.elect(seated("ab|c|d"), 4, "a", dict.fromkeys("abc")),
        lambda: changes.elect(seated("ab|c|d"), 9, "a", {"a": None, "d": None}),
    ],
)
def test_a_change_that_is_not_possible(impossible: Any) -> None:
    with pytest.raises(InvalidGovernment):
        impossible()


# -- the change that is made next ----------------------------------------------------------------


def next_seats(
    current: Government,
    *,
    away: str = "",
    lost: str = "",
    loading: str = "",
    stuck: str = "",
    acclimated: str = "",
    emigrants: str = "",
    newcomers: str = "",
    reached: str | None = None,
    successor: str | None = None,
    size: int = 5,
    floor: int = 3,
) -> str | None:
    """Return the seats after the next change. `lost` citizens are `away`, too; all others are
    reached."""
    away = away + lost
    if reached is None:
        reached = "".join(id for id in current.citizens if id not in away)
    view = LeaderView(
        reached=tuple(reached),
        away=tuple(away),
        lost=tuple(lost),
        loading=tuple(loading + stuck),
        stuck=tuple(stuck),
        acclimated=tuple(acclimated),
        emigrants=tuple(emigrants),
        newcomers=tuple(JoinRequest(citizen(id), False) for id in newcomers),
        size=size,
        floor=floor,
        successor=successor,
    )
    after = next_change(current, view)
    assert after is None or after.number == current.number + 1
    return seats(after)


def test_nothing_to_change() -> None:
    assert next_seats(seated("abc|de|f")) is None
    assert next_seats(seated("ab|c|d")) is None
    assert next_seats(seated("a||")) is None


@pytest.mark.parametrize(
    ("before", "leaving", "after"),
    [
        ("abc|de|fg", "f", "abc|de|g"),  # a constituent departs
        ("abc|de|fg", "d", "abc|fe|gd"),  # a minority member is replaced
        ("abc|de|", "d", "abc|e|"),  # or departs from an odd parliament above the floor
        ("abc|d|", "d", "ab|c|d"),  # an even one contracts first, by the citizen that leaves
        ("ab|c|", "c", None),  # at the floor it waits
        ("ab|c|", "b", "ac|b|"),  # a member of the majority changes seats
        ("ab|c|", "a", "bc|a|"),  # the leader, too: the next of the majority leads
        ("abc|de|", "bd", "ace|db|"),  # the first to ask leaves first
        ("ab|c|", "bc", None),  # citizens that asked to leave are not promoted
    ],
)
def test_emigrate(before: str, leaving: str, after: str | None) -> None:
    assert next_seats(seated(before), emigrants=leaving) == after


def test_emigrate_promotes_no_unreachable_citizen() -> None:
    assert next_seats(seated("ab|c|"), emigrants="b", away="c") is None
    assert next_seats(seated("abc|de|"), emigrants="b", away="d") == "ace|db|"
    assert next_seats(seated("abc|de|fg"), emigrants="d", away="f") == "abc|ge|fd"
    assert next_seats(seated("abc|de|fg", acclimated="abcdeg"), emigrants="d") == "abc|ge|fd"
    assert next_seats(seated("ab|c|d"), emigrants="cd") == "ab|c|"


def test_replace_next() -> None:
    assert next_seats(seated("ab|c|de"), lost="c") == "ab|d|ec"
    assert next_seats(seated("ab|c|de"), lost="cd") == "ab|e|dc"
    assert next_seats(seated("ab|c|de", acclimated="abce"), lost="c") == "ab|e|dc"
    assert next_seats(seated("ab|c|d"), away="c") is None  # away is not dead yet
    assert next_seats(seated("ab|c|"), lost="c") is None  # and keeps its seat at the floor
    assert next_seats(seated("ab|c|d"), lost="b") is None  # an election moves b to the minority


def test_a_citizen_without_the_state_gets_no_seat() -> None:
    assert next_seats(seated("ab|c|de"), lost="c", loading="d") == "ab|e|dc"
    assert next_seats(seated("ab|c|d"), lost="c", loading="d") is None
    assert next_seats(seated("ab|c|def"), loading="d") == "abc|ef|d"  # promote
    assert next_seats(seated("abc|de|fg"), loading="f", emigrants="d") == "abc|ge|fd"


def test_a_citizen_that_never_gets_the_state_loses_its_seat() -> None:
    assert next_seats(seated("ab|c|d"), stuck="c") == "ab|d|c"
    assert next_seats(seated("ab|c|"), stuck="c") is None  # nobody can take the seat
    assert next_seats(seated("ab|c|"), stuck="b") == "ac|b|"
    assert next_seats(seated("ab|c|"), stuck="a") == "bc|a|"  # the leader, too
    assert next_seats(seated("ab|c|"), stuck="bc") is None
    assert next_seats(seated("ab|c|"), stuck="b", away="c") is None


def test_a_parliament_shrinks_only_if_a_majority_of_it_keeps_the_state() -> None:
    assert next_seats(seated("abc|d|"), loading="c") == "ab|d|c"
    assert next_seats(seated("abc|d|"), loading="d") == "ab|c|d"
    assert next_seats(seated("abc|d|"), loading="abc") is None
    assert next_seats(seated("abc|d|"), reached="a") is None  # the others have not reported yet
    assert next_seats(seated("abc|de|"), loading="bc", lost="d") is None
    assert next_seats(seated("abc|de|f"), loading="bc", lost="d") == "abc|fe|d"
    assert next_seats(seated("ab||"), floor=1, loading="b") == "a||b"
    assert next_seats(seated("ab||"), floor=1, loading="a") is None
    assert next_seats(seated("abc|de|"), emigrants="d", loading="ab") is None
    assert next_seats(seated("abc|d|"), emigrants="d", loading="ab") is None


def test_contract_next() -> None:
    assert next_seats(seated("abc|d|")) == "ab|c|d"
    assert next_seats(seated("abc|d|"), away="c") == "ab|d|c"
    assert next_seats(seated("ab||"), floor=1) == "a||b"
    assert next_seats(seated("ab||"), floor=3) is None
    assert next_seats(seated("ab||"), floor=2) is None


def test_promotion_goes_before_contraction() -> None:
    assert next_seats(seated("abcd|ef|gh"), size=9) == "abcde|fgh|"
    assert next_seats(seated("abcd|ef|g"), size=9) == "abc|de|fg"


def test_depart_next() -> None:
    assert next_seats(seated("ab|c|d"), lost="d") == "ab|c|"
    assert next_seats(seated("ab|c|d"), away="d") is None
    assert next_seats(seated("abc|de|"), lost="d") == "abc|e|"
    assert next_seats(seated("abc|d|"), lost="d") == "ab|c|d"  # contracts first
    assert next_seats(seated("ab|c|d"), stuck="d") == "ab|c|"  # answers, but never catches up
    assert next_seats(seated("abc|de|"), lost="c") is None


def test_promote_next() -> None:
    assert next_seats(seated("a||bc")) == "ab|c|"
    assert next_seats(seated("a||b")) is None
    assert next_seats(seated("a||bc"), size=1, floor=1) is None
    assert next_seats(seated("ab|c|de")) == "abc|de|"
    assert next_seats(seated("ab|c|de"), size=3) is None
    assert next_seats(seated("ab|c|de"), away="d") is None
    assert next_seats(seated("ab|c|def"), away="d") == "abc|ef|d"
    assert next_seats(seated("ab|c|de"), away="c") == "abd|ce|"  # the first that is reachable moves
    assert next_seats(seated("ab|c|de"), emigrants="e") == "ab|c|d"
    assert next_seats(seated("ab|c|def", acclimated="abcef")) == "abc|ef|d"
    assert (
        next_seats(seated("ab|c|de"), reached="abc") is None
    )  # has not reported under this government


def test_acclimate_next() -> None:
    before = seated("ab|c|de", acclimated="abc")
    assert next_seats(before, acclimated="e") == "ab|c|de"
    assert next_seats(before, acclimated="a") is None
    assert next_seats(before, acclimated="z") is None  # not a citizen any more


def test_arrive_next() -> None:
    assert next_seats(seated("ab|c|"), newcomers="de") == "ab|c|d"
    assert next_seats(seated("ab|c|"), newcomers="ce") == "ab|c|e"
    assert next_seats(seated("ab|c|"), newcomers="c") is None


def test_hand_over_next() -> None:
    assert next_seats(seated("ab|c|de"), successor="c", size=3) == "ca|b|de"
    assert next_seats(seated("a||b"), successor="b") is None, "a would have no vote"
    for wrong in ({"away": "d"}, {"loading": "e"}, {"reached": "abcd"}, {"emigrants": "abcde"}):
        assert next_seats(seated("ab|c|de"), successor="c", size=3, **wrong) != "ca|b|de", wrong  # type: ignore[arg-type]
    assert next_seats(seated("ab|c|"), successor="c", emigrants="c") == "ca|b|"
    assert next_seats(seated("ab|c|"), successor="c", newcomers="c") is None


def test_the_order_of_the_table() -> None:
    """If everything is requested in one call, the rows are applied in order, from first to last."""
    requested = {"emigrants": "h", "lost": "dg", "acclimated": "i", "newcomers": "z", "size": 7}
    before = seated("abc|de|fghij", acclimated="abcdefghj")
    first = next_seats(before, **requested)
    assert first == "abc|de|fgij"  # emigrate
    before = seated("abc|de|fgij", acclimated="abcdefgj")
    second = next_seats(before, **{**requested, "emigrants": ""})
    assert second == "abc|fe|gijd"  # replace
    before = seated("abc|fe|gijd", acclimated="abcdefgj")
    third = next_seats(before, **{**requested, "emigrants": ""})
    assert third == "abc|fe|ijd"  # depart
    before = seated("abc|fe|ij", acclimated="abcefij")
    assert (
        next_seats(before, **{**requested, "emigrants": "", "lost": ""}) == "abcf|eij|"
    )  # promote
    before = seated("abcf|eij|", acclimated="abcefj")
    after = next_seats(before, **{**requested, "emigrants": "", "lost": ""})
    assert after == "abcf|eij|"  # acclimate
    before = seated("abcf|eij|")
    after = next_seats(before, **{**requested, "emigrants": "", "lost": "", "acclimated": ""})
    assert after == "abcf|eij|z"  # arrive
    assert next_seats(seated("abcf|eij|"), successor="e", size=7) == "eabc|fij|"  # hand over
