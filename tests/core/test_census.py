"""The census: what a citizen knows and reports about others, under the current government only."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from paxos_ray.core import Position
from paxos_ray.core.census import Census
from paxos_ray.core.messages import Report
from tests.core.harness import TIMEOUT, government, plant

RULING = government("ab", "c", "de")


def reported(census: Census, now: int) -> Report:
    return census.report(Position(5, 0), Position(4, 0), True, now)


def yesterdays_reports() -> None:
    """A citizen's report counts only under the government for which it was made."""
    census = Census("b", RULING, 0, TIMEOUT, None)
    below = census.contact("c", 0)
    old = Report(RULING.number - 1, Position(4, 0), ("e",), ("d",), ())
    census.answered(below, old, 0)
    told = reported(census, 0)
    assert told.reached == told.acclimated == ()
    census.answered(below, old._replace(government=RULING.number), 0)
    assert reported(census, 0).reached == ("c", "d")


def who_lacks_the_state_is_told_upward() -> None:
    """Whether this citizen has the application's state is reported at once, even if nothing else
    has changed."""
    census, here = Census("b", RULING, 0, TIMEOUT, None), Position(4, 0)
    below = census.contact("c", 0)
    census.answered(below, Report(RULING.number, here, (), ("d", "e"), (), ("e",)), 0)
    assert census.report(here, here, True, 0).loading == ("e",)
    assert census.report(here, here, False, 0).loading == ("b", "e")
    assert census.report(here, here, True, 0).loading == ("e",)


def who_comes_back_is_heard_anew() -> None:
    """c fails, and b replicates to d and e itself. c returns and fails again. What b has learned of
    d and e in between no longer counts."""
    census = Census("b", RULING, 0, TIMEOUT, None)
    below = census.contact("c", 0)
    own = Report(RULING.number, Position(5, 0), (), (), ())
    census.failed(below, 10)
    census.answered(census.contact("d", 10), own, 10)
    assert "d" in reported(census, 10).reached
    census.answered(below, own, 20)
    census.failed(below, 30)
    assert reported(census, 30).reached == ()


def who_stands_below_the_minimum_has_no_state() -> None:
    """A citizen behind the trim point counts as lacking the state, even if it reports having it: it
    cannot catch up from there. b does not know which citizens below c are behind, so all of them
    count."""
    census, top = Census("b", RULING, 0, TIMEOUT, None), Position(4, 8)
    told = Report(RULING.number, Position(4, 2), (), ("d", "e"), ())
    census.answered(census.contact("c", 0), told, 0)
    assert census.report(top, Position(4, 2), True, 0).loading == ()
    assert census.report(top, Position(4, 3), True, 0).loading == ("c", "d", "e")
    census.answered(census.contact("c", 0), told._replace(minimum=Position(4, 3)), 0)
    assert census.report(top, Position(4, 3), True, 0).loading == ()


def who_has_not_reported_is_kept_what_it_needs() -> None:
    """For trimming, a citizen that has not reported counts as being at the last trim point if it
    has children, because nothing is known of these. Otherwise it counts at its last known
    position."""
    census, top, minimum = Census("b", RULING, 0, TIMEOUT, None), Position(4, 8), Position(4, 3)
    above = census.contact("c", 0)
    above.top = Position(4, 6)
    assert census.report(top, minimum, True, 0).minimum == minimum
    census = Census("c", RULING, 0, TIMEOUT, None)
    below = [census.contact(id, 0) for id in ("d", "e")]
    below[1].top = top
    for known, least in (
        (None, minimum),
        (Position(4, 1), minimum),
        (Position(4, 5), Position(4, 5)),
        (top, top),
    ):
        below[0].top = known
        assert census.report(top, minimum, True, 0).minimum == least


def who_has_no_state_holds_the_log_in_the_majority_only() -> None:
    """Without the application's state, only members of the majority delay trimming. Others need
    not: a strict majority has the state then, and a citizen without it keeps its own log."""
    top, minimum = Position(4, 8), Position(4, 3)
    for id, least in (("a", minimum), ("b", minimum), ("c", top), ("d", top)):
        census = Census(id, RULING, 0, TIMEOUT, None)
        for below in census.targets:
            census.answered(below, Report(RULING.number, top, (), (), ()), 0)
        assert census.report(top, minimum, False, 0).minimum == least
        assert census.report(top, minimum, True, 0).minimum == top


STORIES: dict[Callable[[], None], tuple[str, str, str]] = {
    yesterdays_reports: ("answered", "report[0] == self._number and ", ""),
    who_lacks_the_state_is_told_upward: ("report", "minimum, stateful)\n", "minimum)\n"),
    who_stands_below_the_minimum_has_no_state: ("_report", "subtree.minimum < minimum", "False"),
    who_has_no_state_holds_the_log_in_the_majority_only: (
        "report",
        "stateful or not self._in_majority",
        "stateful",
    ),
    who_has_not_reported_is_kept_what_it_needs: (
        "_assumed_position",
        "contact.id not in self.government.constituents",
        "False",
    ),
    who_comes_back_is_heard_anew: ("retarget", "contact.report = None", "pass"),
}


@pytest.mark.parametrize("story", STORIES)
def test_story(story: Callable[[], None]) -> None:
    story()


@pytest.mark.parametrize("story", STORIES)
def test_story_catches_its_bug(story: Callable[[], None], monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch, Census, *STORIES[story])
    with pytest.raises(AssertionError):
        story()
