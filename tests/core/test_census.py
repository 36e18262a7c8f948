"""The census: what a citizen knows and reports about others, under the current government only."""

from collections.abc import Callable

import pytest

from paxos_ray.core import Position
from paxos_ray.core.census import Census
from paxos_ray.core.messages import Report
from tests.core.harness import TIMEOUT, Island, government, plant

GOVERNMENT = government("ab", "c", "de")


def reported(census: Census, now: int) -> Report:
    return census.report(Position(5, 0), Position(4, 0), True, now)


def reports_of_an_earlier_government_do_not_count() -> None:
    """A citizen's report counts only under the government for which it was made."""
    census = Census("b", GOVERNMENT, 0, TIMEOUT, None)
    child = census.contact("c", 0)
    old = Report(GOVERNMENT.number - 1, Position(4, 0), ("e",), ("d",), ())
    census.answered(child, old, 0)
    report = reported(census, 0)
    assert report.reached == report.acclimated == ()
    census.answered(child, old._replace(government=GOVERNMENT.number), 0)
    assert reported(census, 0).reached == ("c", "d")


def a_missing_state_is_reported_at_once() -> None:
    """Whether this citizen has the application's state is reported immediately, even if nothing
    else has changed."""
    census, position = Census("b", GOVERNMENT, 0, TIMEOUT, None), Position(4, 0)
    child = census.contact("c", 0)
    census.answered(child, Report(GOVERNMENT.number, position, (), ("d", "e"), (), ("e",)), 0)
    assert census.report(position, position, True, 0).loading == ("e",)
    assert census.report(position, position, False, 0).loading == ("b", "e")
    assert census.report(position, position, True, 0).loading == ("e",)


def reports_of_a_former_target_are_dropped() -> None:
    """c fails, and b replicates to d and e itself. c returns and fails again. What b has learned of
    d and e in between no longer counts."""
    census = Census("b", GOVERNMENT, 0, TIMEOUT, None)
    child = census.contact("c", 0)
    own = Report(GOVERNMENT.number, Position(5, 0), (), (), ())
    census.failed(child, 10)
    census.answered(census.contact("d", 10), own, 10)
    assert "d" in reported(census, 10).reached
    census.answered(child, own, 20)
    census.failed(child, 30)
    assert reported(census, 30).reached == ()


def a_citizen_behind_the_trim_point_is_loading() -> None:
    """A citizen behind the trim point counts as missing the state, even if it reports having it: it
    cannot catch up from there. b does not know which citizens below c are behind, so all of them
    count."""
    census, top = Census("b", GOVERNMENT, 0, TIMEOUT, None), Position(4, 8)
    report = Report(GOVERNMENT.number, Position(4, 2), (), ("d", "e"), ())
    census.answered(census.contact("c", 0), report, 0)
    assert census.report(top, Position(4, 2), True, 0).loading == ()
    assert census.report(top, Position(4, 3), True, 0).loading == ("c", "d", "e")
    census.answered(census.contact("c", 0), report._replace(minimum=Position(4, 3)), 0)
    assert census.report(top, Position(4, 3), True, 0).loading == ()


def a_citizen_without_a_report_delays_trimming() -> None:
    """For trimming, a citizen that has not reported counts as being at the last trim point if it
    has children, because nothing is known of these. Otherwise it counts at its last known
    position."""
    census, top, minimum = Census("b", GOVERNMENT, 0, TIMEOUT, None), Position(4, 8), Position(4, 3)
    above = census.contact("c", 0)
    above.top = Position(4, 6)
    assert census.report(top, minimum, True, 0).minimum == minimum
    census = Census("c", GOVERNMENT, 0, TIMEOUT, None)
    child = [census.contact(id, 0) for id in ("d", "e")]
    child[1].top = top
    for known, least in (
        (None, minimum),
        (Position(4, 1), minimum),
        (Position(4, 5), Position(4, 5)),
        (top, top),
    ):
        child[0].top = known
        assert census.report(top, minimum, True, 0).minimum == least


def a_missing_state_delays_trimming_in_the_majority_only() -> None:
    """Without the application's state, only members of the majority delay trimming. Others need
    not: a strict majority has the state then, and a citizen without it keeps its own log."""
    top, minimum = Position(4, 8), Position(4, 3)
    for id, least in (("a", minimum), ("b", minimum), ("c", top), ("d", top)):
        census = Census(id, GOVERNMENT, 0, TIMEOUT, None)
        for child in census.targets:
            census.answered(child, Report(GOVERNMENT.number, top, (), (), ()), 0)
        assert census.report(top, minimum, False, 0).minimum == least
        assert census.report(top, minimum, True, 0).minimum == top


STORIES: dict[Callable[[], None], tuple[str, str, str]] = {
    reports_of_an_earlier_government_do_not_count: (
        "answered",
        "report[0] == self._number and ",
        "",
    ),
    a_missing_state_is_reported_at_once: ("report", "minimum, stateful)\n", "minimum)\n"),
    a_citizen_behind_the_trim_point_is_loading: ("_report", "subtree.minimum < minimum", "False"),
    a_missing_state_delays_trimming_in_the_majority_only: (
        "report",
        "stateful or not self._in_majority",
        "stateful",
    ),
    a_citizen_without_a_report_delays_trimming: (
        "_assumed_position",
        "contact.id not in self.government.constituents",
        "False",
    ),
    reports_of_a_former_target_are_dropped: ("retarget", "contact.report = None", "pass"),
}


@pytest.mark.parametrize("story", STORIES)
def test_story(story: Callable[[], None]) -> None:
    story()


@pytest.mark.parametrize("story", STORIES)
def test_story_catches_its_bug(story: Callable[[], None], monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch, Census, *STORIES[story])
    with pytest.raises(AssertionError):
        story()


@pytest.mark.parametrize(("size", "keeps_state"), [(10, True), (5_000, False)])
def test_a_short_log_is_kept_for_a_silent_voter(size: int, keeps_state: bool) -> None:
    island = Island("ab", "c", loads=False, absence_bytes=10_000, log_bytes=20_000)
    island.dead.add("a")
    for _ in range(10):
        island.write_through("x" * size)
        island.run(TIMEOUT)
    island.dead.clear()
    island.run(5 * TIMEOUT)
    assert island["a"].top == island["b"].top
    assert island["a"].stateful == keeps_state
    assert len(island["b"].log) == 1


def test_a_silent_newcomer_is_removed_only_after_its_own_timeout() -> None:
    island = Island("ab", "c", loads=False, newcomer_timeout=10 * TIMEOUT)
    island.join("d")
    island.embark("a", "d")
    island.run(TIMEOUT)
    for silent, stays in (8 * TIMEOUT, True), (12 * TIMEOUT, False):
        island.dead.add("d")
        island.write_through("x")
        island.run(silent)
        island.dead.clear()
        island.run(TIMEOUT)
        assert ("d" in island["a"].government.citizens) == stays


def test_a_citizen_without_the_state_keeps_its_log_until_it_releases_it() -> None:
    island = Island("ab", "c", loads=False)
    newcomer = island.join("d")
    island.embark("a", "d")
    island.run(TIMEOUT)
    for _ in range(10):
        island.write_through("x")
    island.run(TIMEOUT)
    assert len(newcomer.log) > 10
    newcomer.release_log(island.now)
    assert (len(newcomer.log), newcomer.stateful) == (1, False)
    for _ in range(10):
        island.write_through("x")
    island.run(TIMEOUT)
    assert len(newcomer.log) == 11
