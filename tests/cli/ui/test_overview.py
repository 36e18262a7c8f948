"""The overview's resolved alarms and its layout for embedded islands."""

import pytest

import paxos_ray
from paxos_ray import ArchiveStatus
from paxos_ray.cli import folders
from paxos_ray.cli.ui.live import archive_age, live_endpoints
from paxos_ray.cli.ui.server import PageServer
from tests.cli.refunds import Refund, reaches
from tests.cli.ui import made_up
from tests.cli.ui.browsing import text_of, until

pytestmark = pytest.mark.slow


def alarm(name):
    fields = {"subject": name, "title": f"Alarm about {name}.", "detail": f"Run `fix {name}`."}
    return paxos_ray.IslandEvent(made_up.NOW - 50, "alarm", "warning", "Alarm.", **fields)


def test_cleared_alarms_collapse_and_do_not_displace_an_open_one(shop, browser):
    events = [*map(alarm, "abcd"), *(made_up.event("alarm_ended", subject=name) for name in "bcd")]
    shop.events = lambda **_: events
    endpoints = live_endpoints(lambda: ["shop"], lambda _: shop)
    with PageServer("index.html", endpoints).in_background() as server:
        browser.get(server.url)
        until(browser, lambda: "Alarm about" in text_of(browser, ".recap"))
        assert text_of(browser, ".picture .releases") == "feature level 21"
        recap = text_of(browser, ".recap")
        assert recap.count("Resolved") == 2
        assert "Run fix a." in recap
        assert "fix c" not in recap
        browser.find_element("css selector", ".resolved summary").click()
        assert "Run fix c." in text_of(browser, ".recap")
        browser.find_element("link text", "All islands").click()
        until(browser, lambda: "Resolved" in text_of(browser, ".islands footer"))


def test_an_embedded_island_shows_runs_first_and_its_archive(tmp_path, browser, request):
    island = paxos_ray.embed("shop", storage=tmp_path / "state", archive=tmp_path / "archive")
    request.addfinalizer(island.shutdown)
    run = reaches(island.actors("refunds", Refund)["ann"].request.start(1), "waiting")
    server = PageServer("index.html", live_endpoints(folders.islands))
    with folders.opened(str(tmp_path / "state")), server.in_background():
        browser.get(server.url)
        until(browser, lambda: run.id in text_of(browser, ".view > :first-child"))
        until(browser, lambda: "writes are archived" in text_of(browser, ".answer.good"))
        assert f"paxos_ray {paxos_ray.__version__}, feature level" in text_of(browser, ".resources")
        text = text_of(browser).lower()
        assert not any(word in text for word in ("voter", "replica", "leader", "not so far"))
        island.shutdown()
        until(browser, lambda: "only while a program" in text_of(browser, ".answers"))


def test_an_embedded_island_still_reports_data_loss(shop, browser):
    status = made_up.status(embedded="leader")
    status.archive = None
    shop.status = lambda **_: status
    shop.events = lambda **_: [made_up.event("restored")]
    endpoints = live_endpoints(lambda: ["shop"], lambda _: shop)
    with PageServer("index.html", endpoints).in_background() as server:
        browser.get(server.url)
        until(browser, lambda: "Data may be lost" in text_of(browser, ".notice.bad"))
        assert "No archive" in text_of(browser, ".answer.neutral")


@pytest.mark.parametrize(
    ("position", "lag_s", "problem", "verdict", "title"),
    [
        (None, 0.0, None, "exposed", "Not archived yet"),
        ("1/5", 0.0, None, "safe", "Up to date"),
        ("1/5", 0.4, None, "safe", "400 ms behind"),
        ("1/5", 0.4, "access denied", "exposed", "400 ms behind"),
        ("1/5", 7 * 86_400, None, "exposed", "7 days behind"),
    ],
)
def test_archive_age(position, lag_s, problem, verdict, title):
    archive = ArchiveStatus("sftp://ann:hunter2@localhost/shop", position, lag_s, problem)
    card = archive_age(archive, lacks_program=False)
    assert (card.verdict, card.title) == (verdict, title)
    assert "hunter2" not in card.text
