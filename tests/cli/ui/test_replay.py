"""The page that shows recorded runs: its JSON endpoints, and its use in a browser."""

from __future__ import annotations

import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.cli.ui.replay import replay_endpoints
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.simulation import Damaged, diagram, record_schedule, records

SEED = 7
"""In this schedule the leader is killed, and another citizen is elected."""

LIMIT_S = 30.0
SCREENSHOT = Path(__file__).resolve().parents[3] / "docs" / "replay.png"


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory with the records of a run."""
    directory = tmp_path_factory.mktemp("run") / "records"
    assert record_schedule(SEED, directory).failure is None
    return directory / str(SEED)


@pytest.fixture
def page(run: Path) -> Iterator[PageServer]:
    with PageServer("replay.html", replay_endpoints([run, run])).in_background() as page:
        yield page


def ask(page: PageServer, path: str, **headers: str) -> Any:
    address, _, token = page.url.partition("?")
    request = urllib.request.Request(f"{address}{path}{'&' if '?' in path else '?'}{token}")
    for name, value in headers.items():
        request.add_header(name, value)
    with urllib.request.urlopen(request, timeout=LIMIT_S) as answer:
        return json.load(answer)


def test_messages_arrive_after_they_were_sent(run: Path) -> None:
    drawing = diagram(records(run))
    arrived = [item for item in drawing.messages if item.received is not None]
    assert len(arrived) > 200
    assert sum(item.received < item.sent for item in arrived) < len(arrived) / 50, "clocks differ"
    kinds = {item.kind for item in drawing.messages}
    assert kinds == {"Synchronize", "Write", "Prepare", "Accept"}
    killed, *others = drawing.tracks
    assert all(other.ends > killed.ends + 1_000 for other in others)
    led = [[state[2] for state in track.states][-1] for track in drawing.tracks]
    assert led.count("leads") == 2, "the dead one, and its successor"


def test_a_record_that_is_cut_off_is_shown_up_to_there(run: Path, tmp_path: Path) -> None:
    whole = (run / "a.jsonl").read_bytes()
    torn, damaged = tmp_path / "torn.jsonl", tmp_path / "damaged.jsonl"
    torn.write_bytes(whole[:-9])
    (track,) = diagram([torn]).tracks
    assert track.torn and track.inputs == whole.count(b"\n") - 2
    damaged.write_bytes(whole.replace(b"wakeup", b"wakeUp", 1))
    with pytest.raises(Damaged):
        diagram([damaged])


def test_invalid_requests_get_an_error_status(page: PageServer) -> None:
    for path, code in (("nothing", 404), ("line?run=9&track=0&line=1", 400), ("run", 400)):
        with pytest.raises(urllib.error.HTTPError, match=str(code)):
            ask(page, path)
    line = ask(page, "line?run=0&track=0&line=2")
    assert line["call"] == "bootstrap"
    assert {item["line"] for item in ask(page, "check?run=0")} == {None}


@pytest.mark.slow
def test_a_user_sees_how_the_leader_was_replaced(
    run: Path, browser: Any, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(run.parent.parent)
    endpoints = replay_endpoints([run.relative_to(Path.cwd())])
    with PageServer("replay.html", endpoints).in_background() as page:
        use_the_page(browser, page, request.config.getoption("--rewrite"))


def use_the_page(browser: Any, page: PageServer, rewrite: bool) -> None:
    def element(name: str) -> Any:
        return browser.find_element("id", name)

    def until(predicate: Any) -> None:
        deadline = time.monotonic() + LIMIT_S
        while not predicate():
            assert time.monotonic() < deadline
            time.sleep(0.05)

    browser.get(page.url)
    until(lambda: "The replay matches the recording." in element("runs").text)
    element("search").send_keys("Prepare 9")
    element("find").click()
    until(lambda: "was not found" in element("picked").text)
    element("search").clear()
    element("search").send_keys("prepare")
    element("find").click()
    until(lambda: element("picked").text.startswith("Prepare at 7 by b1"))
    until(lambda: '"call": "outbox"' in element("text").text)
    if rewrite:
        browser.save_screenshot(str(SCREENSHOT))
    moment = browser.current_url
    element("on").click()
    until(lambda: browser.current_url != moment)
    browser.get("about:blank")
    browser.get(moment)  # a link to a moment
    until(lambda: element("picked").text.startswith("Prepare at 7 by b1"))
    found = browser.execute_script(
        """const run = view.runs[0], message = run.messages.find((m) => m[3] === "Write" && m[7]);
        show(message[1] - 20, 100);
        run.draw();
        const box = run.canvas.getBoundingClientRect();
        return [message[5], (run.x(message[1]) + run.x(message[7])) / 2 - box.width / 2,
                (run.y(message[0]) + run.y(message[6])) / 2 - box.height / 2];"""
    )
    from selenium.webdriver import ActionChains

    canvas = browser.find_element("css selector", "canvas")
    ActionChains(browser).move_to_element_with_offset(canvas, *found[1:]).click().perform()
    until(lambda: element("picked").text == found[0])
