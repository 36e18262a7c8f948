"""The live page in Chromium, on islands in this process whose status is made up."""

from collections.abc import Iterator
from threading import Event
from typing import Any

import pytest

import paxos_ray
from paxos_ray.cli.ui import monitor
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.cli.ui.server import PageServer
from tests.cli.ui import made_up
from tests.cli.ui.browsing import LIMIT_S, Keys, ask, has_focus, press, set_screen, text_of, until

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture
def server(shop: Any) -> Iterator[PageServer]:
    def attach(name: str) -> Any:
        if name == "vault":
            raise paxos_ray.WrongSecret("no")
        return shop

    endpoints = live_endpoints(lambda: ["shop", "vault"], attach)
    with PageServer("index.html", endpoints).in_background() as server:
        yield server


def overview(server: PageServer, health: str) -> Any:
    """The overview of the shop, once it has this health."""
    for _ in range(int(LIMIT_S)):
        if (reply := ask(server, "island", island="shop"))["health"] == health:
            return reply
    pytest.fail(reply["reason"])


@pytest.mark.parametrize(
    ("error", "health", "answer"),
    [
        (paxos_ray.TimedOut("late"), "unknown", "Not known"),
        (paxos_ray.IslandShutDown("over"), "ended", "Its data is gone"),
    ],
)
def test_the_last_state_stays_when_the_island_stops_responding(
    shop: Any, server: PageServer, error: Exception, health: str, answer: str
) -> None:
    def fail(**_: Any) -> None:
        raise error

    before, status = overview(server, "healthy"), shop.status
    shop.status = fail
    after = overview(server, health)
    assert after["safety"]["title"] == answer
    assert all(after[part] == before[part] != [] for part in ("nodes", "events", "samples"))
    shop.status = status
    overview(server, "healthy")


def test_an_island_that_hangs_does_not_hold_up_the_page(
    shop: Any, server: PageServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(monitor, "PATIENCE_S", 0.05)
    released = Event()
    shop.status = lambda **_: released.wait()
    assert ask(server, "islands")[0]["health"] == "waiting"
    released.set()


@pytest.mark.parametrize(("node", "health"), [("a", "healthy"), ("embedded", "degraded")])
def test_an_island_that_has_stopped_responding_is_no_longer_called_healthy(
    shop: Any, server: PageServer, monkeypatch: pytest.MonkeyPatch, node: str, health: str
) -> None:
    status = made_up.status(**{node: "leader"})
    status.health, status.archive = health, None
    shop.status = lambda **_: status
    overview(server, health)
    monkeypatch.setattr(monitor, "PATIENCE_S", 0.05)
    monkeypatch.setattr(monitor, "LATE_S", 0.0)
    released = Event()
    shop.status = lambda **_: released.wait()
    try:
        reply = ask(server, "island", island="shop")
    finally:
        released.set()
    assert (reply["health"], reply["safety"]["title"]) == ("unknown", "Not known")


def follow(browser: Any, link: str) -> None:
    """Press Tab until a link has the focus, and then Enter."""
    until(browser, lambda: link in text_of(browser, "a"))
    for _ in range(40):
        press(browser, Keys.TAB)
        if browser.execute_script("return document.activeElement.textContent") == link:
            return press(browser, Keys.ENTER)
    pytest.fail(f"the keyboard does not reach {link}")


@pytest.mark.slow
def test_keys_that_look_alike_differ_and_open(shop: Any, server: PageServer, browser: Any) -> None:
    labels = {"": "''", " a": "' a'", "' a'": "\"' a'\"", "a  b": "'a  b'", "a b": "a b"}
    for number, key in enumerate(labels):
        shop.map("stock").put(key, f"value {number}")
    for number, label in enumerate(labels.values()):
        browser.get(f"{server.url}#island=shop&view=objects&object=stock")
        until(browser, lambda: text_of(browser, "td a").split("\n") == [*labels.values()])
        browser.find_elements("css selector", "td a")[number].click()
        until(browser, lambda: text_of(browser, "td") == f"'value {number}'")  # noqa: B023
        assert text_of(browser, ".trail h2") == label


@pytest.mark.slow
def test_a_list_is_skipped_and_paged_by_keyboard(
    shop: Any, server: PageServer, browser: Any
) -> None:
    def starts_at(number: int) -> None:
        until(browser, lambda: text_of(browser, "tr:first-child td a") == f"rope {number:03}")

    for number in range(101):
        shop.map("stock").put(f"rope {number:03}", number)
    browser.get(f"{server.url}#island=shop&view=objects&object=stock")
    starts_at(0)
    press(browser, "/", Keys.TAB, Keys.ENTER, Keys.TAB, Keys.ENTER)
    starts_at(50)
    press(browser, Keys.ENTER)
    starts_at(100)
    assert has_focus(browser, ".pages")  # the link to the next page is gone
    press(browser, Keys.TAB, Keys.TAB, Keys.ENTER)
    starts_at(50)
    assert has_focus(browser, "[data-key='Previous page']")
    press(browser, Keys.ENTER)
    starts_at(0)


@pytest.mark.slow
def test_a_user_finds_a_key_by_keyboard(shop: Any, server: PageServer, browser: Any) -> None:
    def sees(text: str) -> None:
        until(browser, lambda: text in text_of(browser))

    stock, odd_key = shop.map(MARKUP), "odd \u202e\ud800%d800&#"
    stock.put(odd_key, [MARKUP, b"\xff", float("nan"), 10**30 + 1, "שלום", "long" * 500])
    for number in range(60):
        stock.put(f"rope {number:02}", number)
    set_screen(browser, 400, 800)
    browser.get(server.url)
    sees("This server does not have the island's secret.")
    follow(browser, "shop")
    sees("The leader died.")
    browser.find_element("css selector", ".charts").send_keys(Keys.HOME, Keys.RIGHT * 5)
    until(
        browser,
        lambda: "per second" in text_of(browser) and "Values at " in text_of(browser, ".activity"),
    )
    follow(browser, "Objects")
    follow(browser, MARKUP)
    sees("Next page")

    press(browser, "/", "rope 5")
    sees("10 keys with this prefix.")
    browser.execute_script("document.querySelector('td a').isMarked = true; scrollTo(0, 120)")
    stock.put("rope 50", "changed")
    sees("'changed'")
    assert browser.execute_script(
        "return [document.querySelector('td a').isMarked, scrollY, document.activeElement.value]"
    ) == [True, 120, "rope 5"]
    browser.refresh()
    sees("10 keys with this prefix.")

    press(browser, "/", Keys.END, Keys.BACKSPACE * 6, "odd")
    follow(browser, "odd \\u202e\\ud800%d800&#")
    sees(f"['{MARKUP}', b'\\xff', nan, 1000000000000000000000000000001, 'שלום', '{'long' * 500}']")
    assert not browser.find_elements("css selector", "img")
    assert browser.execute_script("return document.documentElement.scrollWidth") <= 400

    server.token = "of another server"
    sees("No connection")
    sees("longlong")
