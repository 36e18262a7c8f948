"""Runs on the live page. `--rewrite` renews the picture in the docs."""

import asyncio
import os
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import paxos_ray
from paxos_ray import step
from paxos_ray.cli.ui import runs
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.cli.ui.sheets import PAGE_ROWS
from paxos_ray.cli.ui.timeline import Bar, Row, page_of
from paxos_ray.island.viewer import Viewer
from tests.cli.refunds import Refund, reaches
from tests.cli.ui.browsing import save_picture, set_screen, text_of, until
from tests.cli.ui.endpoints import Page
from tests.durable import outside
from tests.shown import ROOT
from tests.support import soon
from tests.support.soon import SOON_S

START = datetime(2026, 1, 1, tzinfo=UTC)
WEEK_MS = 7 * 86_400_000


def row(number: int, state: str, began_ms: int, ended_ms: int) -> Row:
    bar = Bar(state, *(START + timedelta(milliseconds=ms) for ms in (began_ms, ended_ms)))
    return Row(number, "step", f"step {number}", "bad" if state == "failed" else "good", [bar])


@pytest.mark.parametrize("idle", ["wait", "lost"])
def test_a_week_long_timeline_leaves_space_for_millisecond_steps(idle: str) -> None:
    rows = [row(1, "completed", 0, 2), row(2, idle, 2, WEEK_MS)]
    page = page_of([*rows, row(3, "completed", WEEK_MS, WEEK_MS + 6)], "", "", 0, START)
    widths = [each["bars"][0]["width"] for each in page["rows"]]
    assert widths == pytest.approx([0.215, 0.14, 0.645])
    assert [each["duration"] for each in page["breaks"]] == ["7 days"]


def test_a_run_without_rows_or_without_duration_has_a_page() -> None:
    assert page_of([], "", "", 7, START)["rows"] == []
    assert page_of([row(1, "completed", 0, 0)], "", "", 7, START)["axis"][1] == "+ 0 ms"


def test_the_overview_and_the_filters_find_one_failure_among_many_steps() -> None:
    def numbers(choice: str, search: str, start: int) -> list[int]:
        return [each["number"] for each in page_of(rows, choice, search, start, START)["rows"]]

    rows = [row(n, "failed" if n == 3_399 else "completed", n, n + 1) for n in range(1, 5_002)]
    page = page_of(rows, "", "", 0, START)
    (bad,) = (part for part in page["overview"] if part["tone"] == "bad")
    assert 3_399 in numbers("", "", bad["from"])
    assert numbers("problems", "", 0) == numbers("", "STEP 3399", 0) == [3_399]
    assert numbers("", "", page["pages"]["Next page"]) == list(range(51, 101))
    assert numbers("", "", page["pages"]["Last page"]) == [5_001]


def test_runs_are_listed_and_opened_without_a_majority(shop: Any) -> None:
    refunds, page = shop.actors("refunds", Refund), Page(shop)
    done = [refunds[key].grant.start(key) for key in range(PAGE_ROWS + 1)]
    assert all(run.result(SOON_S) for run in done)
    id = reaches(refunds["ann"].request.start(1), "waiting").id
    with shop.without_quorum():
        assert page.all_pages("refunds", "Runs", choice="completed") == [r.id for r in done[::-1]]
        assert page.rows("refunds", "Occupied by a run", key="text:ann") == [[id]]
        summary = page.rows("refunds", "Summary", key="text:ann", run=id)
        assert summary == [["ann", "the signal 'approval'"]]


def test_a_long_journal_is_reused_only_for_its_own_run(shop: Any, monkeypatch: Any) -> None:
    grant, page = shop.actors("refunds", Refund)["ann"].grant.options(run_id="r"), Page(shop)
    monkeypatch.setattr(runs, "_ROWS_PER_S", 0.001)
    for amount in (1, 2):
        run = reaches(grant.start(amount), "completed")
        first = page.rows("refunds", "Summary", key="text:ann", run="r")
        assert f"count={amount}" in str(first)
        with monkeypatch.context() as patch:
            patch.delattr(Viewer, "history")
            assert page.rows("refunds", "Summary", key="text:ann", run="r") == first
        run.delete()


def work(name: str, result: Any) -> Any:
    """Each attempt waits for the test, which passes the time."""
    from tests.durable import outside

    outside.notes.append(name)
    outside.hold(attempt := f"{name} {outside.notes.count(name)}")
    if attempt == "charge 1":
        raise ConnectionError("the bank does not answer")
    return result


class Order:
    @paxos_ray.workflow
    async def place(self, article: str) -> Any:
        def do(name: str, result: Any) -> Any:
            return step.options(key=name, attempts=2)(work, name, result)

        await asyncio.gather(do("reserve", {article: 2}), do("quote", 18.5))
        await paxos_ray.context().receive("approval")
        await do("charge", "receipt 4711")
        return await do("ship", "parcel 58")


def place_order(shop: Any) -> None:
    def pass_time(ms: int) -> None:
        shop.advance(ms, hanging=("reserve", "quote", "charge", "ship"))

    def finish(attempt: str, after_ms: int) -> None:
        outside.wait(attempt)
        pass_time(after_ms)
        before = run.status()
        outside.release(attempt)
        soon.until(lambda: run.status() != before)

    run = (
        shop.actors("orders", Order, hosts=1)["ann"].place.options(run_id="order 17").start("rope")
    )
    finish("reserve 1", 45)
    finish("quote 1", 70)
    shop.advance(WEEK_MS)
    run.signal("approval", True)
    finish("charge 1", 80)
    pass_time(100)
    finish("charge 2", 60)
    outside.wait("ship 1")
    pass_time(140)
    shop.kill_hosts()
    finish("ship 2", 95)
    outside.release("ship 1")
    run.result(SOON_S)


@pytest.mark.slow
def test_the_timeline_shows_attempts_waits_and_a_crash(
    shop: Any, browser: Any, request: pytest.FixtureRequest
) -> None:
    place_order(shop)
    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#island=shop&view=objects&object=orders")
        until(browser, lambda: "order 17" in text_of(browser))
        browser.find_element("link text", "order 17").click()
        until(browser, lambda: "7 days" in text_of(browser, ".scale"))
        if request.config.getoption("--rewrite"):
            set_screen(browser, 1100, 900)
            card = browser.find_element("css selector", ".timeline")
            set_screen(browser, 1100, round(card.rect["height"]) + 24)
            browser.execute_script("arguments[0].scrollIntoView({block: 'center'})", card)
            save_picture(browser, ROOT / "docs" / "timeline.png")
        browser.find_element("partial link text", "problems").click()
        names = "charge\nship\nresumed after a replay"
        until(browser, lambda: text_of(browser, ".step-name bdi") == names)
        for summary in browser.find_elements("css selector", ".timeline summary"):
            summary.click()
        assert "ConnectionError: the bank does not answer" in text_of(browser)
        assert "Attempt 1: lost with its process. 140 ms" in text_of(browser)
        assert f", in process {os.getpid()} on local" in text_of(browser)
        set_screen(browser, 400, 800)
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 400
