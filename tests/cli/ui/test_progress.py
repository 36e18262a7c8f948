"""How far runs are, on the live page."""

import threading

import pytest

from paxos_ray import step, workflow
from paxos_ray.cli.ui import monitor, texts
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.island.viewer import Viewer
from tests.cli.batches import HOSTILE, Batch, score, start
from tests.cli.refunds import reaches
from tests.cli.ui import made_up
from tests.cli.ui.browsing import set_screen, text_of, until
from tests.cli.ui.endpoints import Page, rows_of
from tests.durable import outside
from tests.support import soon

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")


class Single:
    @workflow
    async def score(self, file):
        await step(score, file)


@pytest.fixture
def groups(shop):
    """The island's status has these."""
    groups = shop.actors("batches", Batch, hosts=1), shop.actors("singles", Single, hosts=1)

    def status(**_):
        status = made_up.status()
        status.actors = [group.status() for group in groups]
        return status

    shop.status = status
    yield groups
    outside.reset()


@pytest.fixture
def endpoints(shop):
    return live_endpoints(lambda: ["shop"], lambda _: shop)


def card_with(endpoints, rows):
    def card():
        return endpoints["island"]("shop")["runs"]

    soon.until(lambda: (found := card()) and len(found["table"]["rows"]) == rows, card)
    return card()


def test_the_overview_lists_the_failed_and_running_runs_of_all_groups(shop, groups, endpoints):
    batches, singles = groups
    singles["done"].score("a.txt")
    assert endpoints["island"]("shop")["runs"] is None
    for key in range(7):
        reaches(singles[key].score.start("bad"), "failed")
    reaches(start(batches, ["slow"], "0 of 1"), "running")
    card = card_with(endpoints, 6)
    *failed, running = rows_of(card["table"])
    assert [(row[2], row[-1]) for row in failed] == [
        (key, "ValueError: cannot read bad") for key in "65432"
    ]
    assert running[:6] == ["r", "batches", "a", "running", "0", "'0 of 1'"]
    assert [each["text"] for each in card["counts"]] == [
        "7 failed in singles",
        "1 running in batches",
    ]
    page = Page(shop)
    assert "'0 of 1'" in page.rows("batches", "Runs")[0]
    assert "'0 of 1'" in page.rows("batches", "Summary", key="text:a", run="r")[0]


def test_a_replica_that_hangs_does_not_hold_up_the_overview(shop, groups, monkeypatch):
    monkeypatch.setattr(monitor, "PATIENCE_S", 0.05)
    endpoints = live_endpoints(lambda: ["shop"], lambda _: shop)
    reaches(start(groups[0], ["slow"]), "running")
    card = card_with(endpoints, 1)
    released = threading.Event()
    monkeypatch.setattr(Viewer, "runs", lambda *_: released.wait())
    try:
        tables = [endpoints["island"]("shop")["runs"]["table"] for _ in range(2)]
        assert tables == [card["table"]] * 2
    finally:
        released.set()


@pytest.mark.slow
def test_no_card_denies_that_runs_have_failed(shop, groups, endpoints, browser):
    shop.events = lambda **_: []
    for key in range(3):
        reaches(groups[1][key].score.start("bad"), "failed")
    with PageServer("index.html", endpoints).in_background() as server:
        browser.get(f"{server.url}#island=shop")
        until(browser, lambda: "3 runs have failed. The island" in text_of(browser, ".recap"))


@pytest.mark.slow
def test_a_user_finds_the_bad_file_on_a_phone(groups, endpoints, browser):
    run = start(groups[0], ["a.txt", f"bad {HOSTILE}", "slow"], HOSTILE)
    soon.until(lambda: [each.state for each in run.steps()] == ["completed", "failed", "running"])
    with PageServer("index.html", endpoints).in_background() as server:
        set_screen(browser, 420, 900)
        browser.get(f"{server.url}#island=shop")
        until(browser, lambda: repr(HOSTILE) in text_of(browser, "td"))
        browser.find_element("link text", "r").click()
        until(browser, lambda: "slow" in text_of(browser, ".label"))
        browser.find_element("css selector", "input").send_keys("onerror")
        until(browser, lambda: text_of(browser, ".label") == texts.plain(f"bad {HOSTILE}"))
        outcome = browser.find_element("css selector", "details:not([open]) .outcome")
        assert outcome.text.startswith("ValueError: cannot read bad <img")
        assert not browser.find_elements("css selector", "main img")
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 420
