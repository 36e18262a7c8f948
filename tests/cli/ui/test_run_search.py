"""The search for runs on the live page. `--rewrite` renews the picture in the docs."""

from typing import Any
from uuid import UUID

import pytest

from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.island.viewer import Viewer
from paxos_ray.machines.actors.runs import search
from tests.cli.refunds import Refund, reaches
from tests.cli.ui.browsing import press, save_picture, set_screen, text_of, until
from tests.cli.ui.endpoints import Page
from tests.shown import ROOT

MARKUP = "<img src=x onerror=alert(1)>"
ENTER = "\ue007"


@pytest.fixture
def refunds(shop: Any) -> Any:
    refunds = shop.actors("refunds", Refund, hosts=1)
    for key, tenant in enumerate(("acme", "zeta", "acme", MARKUP)):
        tags = {"order": str(key), "note": f"a, {MARKUP}\x1b" if key == 3 else "a, b"}
        method = refunds[key].request if key else refunds[key].grant
        run = method.options(run_id=f"r{key}", tenant=tenant, priority=key, tags=tags).start(1)
        reaches(run, "waiting" if key else "completed")
        shop.advance(60_000)
    return refunds


def test_the_tab_reads_all_groups_concurrently(shop: Any, refunds: Any, monkeypatch: Any) -> None:
    """So its cost does not grow with them, and one that is retired meanwhile does no harm."""
    shop.actors("credits", Refund, hosts=1)
    read_all = Viewer.read_all
    objects: list[str] = []

    def noting(viewer: Viewer, queries: Any) -> Any:
        objects.extend(name for name, *_ in queries)
        return read_all(viewer, queries)

    monkeypatch.setattr(Viewer, "read_all", noting)
    tab = live_endpoints(lambda: ["shop"], lambda _: shop)["runs"]("shop")
    assert tab["groups"] == [("refunds", "refunds", 4)]
    assert len(tab["tables"][0]["rows"]) == 4
    assert "credits" not in objects


def test_each_field_filters_the_runs(shop: Any, refunds: Any) -> None:
    def ids(**typed: str) -> list[str]:
        return Page(shop).all_pages("refunds", "Runs", **typed)

    created = f"{refunds.runs(key=2)[0].created:%Y-%m-%d %H:%M:%S}"
    assert ids(tenant="acme") == ["r2", "r0"]
    assert ids(tenant="acme", choice="waiting") == ids(actor="2") == ["r2"]
    assert ids(tags="note=a, b, order=1") == ["r1"]
    assert ids(method="request", until=created) == ["r1"]
    assert ids(since=created) == ["r3", "r2"]
    assert ids(ended_until=created) == ids(ended_since="2020-01-01") == ids(id="r0") == ["r0"]
    assert ids(actor="'2'") == []


def test_a_long_search_continues_with_the_next_page(
    shop: Any, refunds: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(search, "MAX_PROBES", 1)
    monkeypatch.setattr("paxos_ray.island.viewer.MAX_SEARCH_QUERIES", 1)
    page = Page(shop)
    assert "and stopped here" in page.sheet("refunds", tenant="acme")["Runs"]["note"]
    assert page.all_pages("refunds", "Runs", tenant="acme") == ["r2", "r0"]


@pytest.mark.parametrize("key", [-7, "7", "007", "ann", "'a", UUID(int=1), str(UUID(int=1))])
def test_a_key_is_typed_as_it_is_shown(key: Any) -> None:
    assert texts.key_in(texts.key_text(key)) == key


@pytest.mark.slow
def test_runs_are_searched_in_a_browser(shop: Any, refunds: Any, browser: Any) -> None:
    def shows(*ids: str) -> None:
        cells = "[data-key=Runs] td:first-child"
        until(browser, lambda: text_of(browser, cells).split() == list(ids))

    def field(name: str) -> Any:
        return browser.find_element("name", name)

    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#island=shop&view=runs")
        shows("r3", "r2", "r1", "r0")
        assert MARKUP in text_of(browser, "[data-label=Tenant]")
        assert f"note=a, {MARKUP}\\x1b, order=3" in text_of(browser, "[data-label=Tags]")
        assert not browser.find_elements("css selector", "main img")
        field("tenant").send_keys("acme", ENTER)
        shows("r2", "r0")
        field("tags").send_keys("order=0\t")
        shows("r0")
        browser.back()
        shows("r2", "r0")
        assert [field(name).get_property("value") for name in ("tenant", "tags")] == ["acme", ""]
        browser.find_element("link text", "waiting").click()
        shows("r2")
        for width in (800, 400):
            set_screen(browser, width, 800)
            assert browser.execute_script("return document.documentElement.scrollWidth") <= width
        browser.find_element("link text", "r2").click()
        until(browser, lambda: "acme" in text_of(browser, "[data-key=Summary]"))
        browser.back()
        shows("r2")
        field("ended_since").send_keys("2020-01-01", ENTER)
        until(browser, lambda: "No run matches" in text_of(browser))
        field("since").send_keys("monday", ENTER)
        until(browser, lambda: "since must be a date or a time" in text_of(browser))


@pytest.mark.slow
def test_the_fields_the_url_and_the_list_agree(shop: Any, refunds: Any, browser: Any) -> None:
    def agrees(tenant: str, *ids: str) -> None:
        def seen() -> tuple[object, ...]:
            script = """return [
                new URLSearchParams(location.hash.slice(1)).get("tenant") ?? "",
                document.querySelector("[name=tenant]")?.value,
            ]"""
            listed = text_of(browser, "[data-key=Runs] td:first-child").split()
            return *browser.execute_script(script), *listed

        until(browser, lambda: seen() == (tenant, tenant, *ids))

    reaches(refunds["e"].grant.options(run_id="r4", tenant="eu/ann").start(1), "completed")
    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#island=shop&view=runs")
        agrees("", "r4", "r3", "r2", "r1", "r0")
        assert "object=refunds" in browser.current_url
        shop.actors("credits", Refund, hosts=1)["ann"].grant(1)  # now the first group
        browser.find_element("name", "tenant").send_keys("eu/ann")
        agrees("eu/ann", "r4")
        browser.back()  # while the field has the focus
        agrees("", "r4", "r3", "r2", "r1", "r0")
        press(browser, "acme")
        # Like a tap on a phone, this does not take the focus from the field.
        browser.execute_script("document.querySelector('a[data-key=waiting]').click()")
        agrees("acme", "r2")
        browser.refresh()
        agrees("acme", "r2")
        browser.get(f"{server.url}#island=shop&view=runs&object=retired")
        until(browser, lambda: "no group named 'retired'" in text_of(browser))


@pytest.mark.slow
def test_runs_have_their_own_tab_in_which_no_short_word_breaks(
    shop: Any, browser: Any, request: pytest.FixtureRequest
) -> None:
    def click(text: str) -> None:
        until(browser, lambda: text in text_of(browser, "a"))
        browser.find_element("partial link text", text).click()

    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#island=shop")
        click("Runs")
        until(browser, lambda: "There are no runs" in text_of(browser))
        shop.actors("credits", Refund, hosts=1)["ann"].grant(1)
        refunds = shop.actors("refunds", Refund, hosts=1)
        for order, tenant in enumerate(("acme", "zeta", "acme", "north-wind"), start=36):
            refund = refunds[f"customer-{order}"]
            method = refund.request if order % 2 else refund.grant
            run = method.options(tenant=tenant, priority=1, tags={"order": str(order)}).start(1)
            reaches(run, "waiting" if order % 2 else "completed")
        click("refunds")
        until(browser, lambda: "order=39" in text_of(browser))
        if request.config.getoption("--rewrite"):
            set_screen(browser, 1400, 760)
            save_picture(browser, ROOT / "docs" / "runs.png")
        for width in (400, 1000, 1250, 1400):
            set_screen(browser, width, 900)
            lines = (
                "return document.querySelector('[data-label=Tags] code').getClientRects().length"
            )
            assert browser.execute_script(lines) == 1
            assert browser.execute_script("return document.documentElement.scrollWidth") <= width
        click(run.id)
        until(browser, lambda: text_of(browser, ".trail a") == "Runs\nrefunds")
        assert text_of(browser, ".tabs [aria-current]") == "Runs"
