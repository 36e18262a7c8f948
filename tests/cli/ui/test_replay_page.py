"""The page that shows recorded runs, in a browser. `--rewrite` renews docs/replay.png."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.cli.ui.replay import replay_endpoints
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.simulation import Recording
from tests.cli.ui.browsing import Keys, actions, press, set_screen, text_of, until
from tests.recording.resealing import resealed
from tests.recording.stories import record
from tests.simulator.schedules.plan import RATES, draw
from tests.simulator.schedules.schedule import Schedule
from tests.simulator.world.base import CitizenSettings
from tests.simulator.world.network import NetworkConditions

pytestmark = pytest.mark.slow

PICTURE = Path(__file__).resolve().parents[3] / "docs" / "replay.png"
DEATH = (
    "citizens a b c; enqueue a x; run 10; crash a; wait 30; hint b a; run 11; enqueue b y; run 500"
)


def record_failover(directory: Path) -> None:
    """Record a simulated island under load, whose only fault is that its leader is killed."""
    plan = replace(
        draw(0),
        settings=CitizenSettings(parliament_size=3),
        conditions=NetworkConditions(least_ms=2, spread_ms=2),
        population=3,
        founding=3,
        faults_ms=1_500,
        write_ms=3,
        read_ms=10**6,
        nemesis_ms=10**6,
        late_ms=0,
        load_ms=2,
        burst=1,
        **dict.fromkeys(RATES, 0.0),
    )
    with Recording(directory) as recording:
        schedule = Schedule(0, recording, plan=plan)
        world = schedule.world
        world.clock.at(700, lambda: world.stop(world.citizens["a"]))
        world.clock.at(715, lambda: world.hint(world.citizens["b1"], "a"))
        assert schedule.run().failure is None


@contextmanager
def opened(browser: Any, *places: Path) -> Iterator[None]:
    with PageServer("replay.html", replay_endpoints(places)).in_background() as page:
        browser.get(page.url)
        until(browser, lambda: text_of(browser, "#headline"))
        yield


def see(browser: Any, selector: str, text: str) -> None:
    until(browser, lambda: text in text_of(browser, selector))


def search(browser: Any, query: str) -> None:
    field = browser.find_element("id", "query")
    field.clear()
    field.send_keys(query, Keys.ENTER)


def drawn(browser: Any, selector: str) -> list[str]:
    """The labels in the diagrams that match a CSS selector."""
    script = "return [...document.querySelectorAll(arguments[0])].map((e) => e.textContent)"
    return list(browser.execute_script(script, f".diagram {selector}"))


def test_the_page_opens_on_the_first_failure(
    browser: Any, tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    record_failover(tmp_path / "records")
    set_screen(browser, 1400, 720)
    with opened(browser, Path("records")):
        see(browser, "#headline", "The leader a died; writes paused for")
        see(browser, "#headline", "No committed write was lost.")
        see(browser, ".run header", "The replay matches the recording")
        roles = [text.partition(" ·")[0] for text in drawn(browser, ".label text:last-child")]
        assert roles[0] == "stopped" and roles.count("leader") == 1
        if request.config.getoption("--rewrite"):
            browser.save_screenshot(str(PICTURE))
        set_screen(browser, 400, 800, "dark")
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 400


def test_searching_stepping_and_linking(browser: Any, tmp_path: Path) -> None:
    with opened(browser, record(tmp_path, DEATH)):
        search(browser, "nonsense")
        see(browser, "#found", "Not found")
        search(browser, "7/1")
        see(browser, "#details", '"state": "leads at 7/1')
        search(browser, "election")
        see(browser, "#found", "1 of ")
        press(browser, Keys.ENTER)
        see(browser, "#details", "b asks c for its vote in an election")
        see(browser, "#details", '"call": "outbox"')
        browser.find_element("id", "back").click()
        see(browser, "#details", "b is told that a is dead")
        press(browser, Keys.RIGHT)
        see(browser, "#details", "b asks c for its vote")
        line = text_of(browser, "#details dd:last-child").rpartition(" ")[2]
        until(browser, lambda: browser.current_url.endswith(f"line={line}"))
        browser.refresh()
        see(browser, "#details", "b asks c for its vote")
        see(browser, "#headline", "The leader a died; writes paused for 51 ms; b leads.")


def test_jumping_playing_and_reading_a_message(browser: Any, tmp_path: Path) -> None:
    record_failover(tmp_path)
    with opened(browser, tmp_path):
        press(browser, "p")
        see(browser, "#headline", "b1 and c2 became voters.")
        browser.find_element("css selector", "#incidents .warning").click()
        see(browser, "#headline", "The leader a died")
        arrow = browser.find_element("css selector", ".diagram .head.election")
        tip = browser.execute_script(
            """const box = arguments[0].ownerSVGElement.getScreenCTM();
            const { x, y } = arguments[0].getPointAtLength(0).matrixTransform(box);
            return [Math.round(x), Math.round(y)];""",
            arrow,
        )
        mouse = actions(browser)
        mouse.w3c_actions.pointer_action.move_to_location(*tip).click()
        mouse.perform()
        see(browser, "#details h2", "b1 asks c2 for its vote in an election")
        browser.find_element("css selector", "#speed [value='10']").click()
        browser.find_element("id", "play").click()
        until(browser, lambda: drawn(browser, ".label text:last-child")[0] == "removed")
        see(browser, "#play", "Play")


def test_quiet_time_is_compressed(browser: Any, tmp_path: Path) -> None:
    commands = "found a; enqueue a x; wait 3856000; enqueue a y; wait 200; enqueue a z"
    with opened(browser, record(tmp_path, commands)):
        see(browser, "#headline", "These records show no failure.")
        assert "64 min" in drawn(browser, "text")
        fold, diagram = (
            browser.find_element("css selector", name).rect["width"]
            for name in (".diagram .fold", ".diagram")
        )
        assert fold < diagram / 5
        browser.find_element("id", "compress").click()
        until(browser, lambda: not drawn(browser, ".fold"))


def test_runs_side_by_side_with_their_checks_and_odd_names(browser: Any, tmp_path: Path) -> None:
    markup = "<b>x"
    record(tmp_path / "swarm" / "1", "found a")
    record(tmp_path / "swarm" / "2", f"citizens {markup} b c; crash {markup}; run 2000")
    changed = record(tmp_path / "<i>other", "found a") / "a.jsonl"
    resealed(changed, lambda lines: [line.replace(b"minimum 1", b"minimum 9") for line in lines])
    with opened(browser, tmp_path / "swarm", changed.parent):
        see(browser, ".run header", "a.jsonl differs from the replay starting at line 2.")
        browser.find_element("css selector", "#run-0 option:last-child").click()
        see(browser, "#headline", f"The leader {markup} stopped")
        assert drawn(browser, ".id") == [markup, "b", "c", "a"]
        assert "<i>other" in text_of(browser, "#incidents")
        assert not browser.find_elements("css selector", "b, i")
