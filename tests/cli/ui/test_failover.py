"""The live page explains real failures. `--rewrite` renews the pictures in the docs."""

import os
import re
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any

import pytest

import paxos_ray
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.cli.ui.server import PageServer
from tests.cli.ui.browsing import LIMIT_S, save_picture, set_screen, text_of, until

DOCS = Path(__file__).resolve().parents[3] / "docs"
CUSTOMERS = 200


class Cart:
    def __init__(self) -> None:
        self.articles = 0

    def add(self) -> None:
        self.articles += 1


@contextmanager
def customers(island: paxos_ray.Island) -> Iterator[list[int]]:
    """A context in which threads use the island. Yields the keys of the acknowledged calls."""
    carts, orders, done, acknowledged = (
        island.actors("carts"),
        island.counter("orders"),
        Event(),
        [],
    )

    def shop(key: int) -> None:
        carts[key].add(timeout_s=LIMIT_S)
        acknowledged.append(key)

    def repeat(step: Any) -> None:
        for number in count():
            step(number % CUSTOMERS)
            if done.wait(0.003):
                return

    steps = [shop, lambda _: orders.increment(1), lambda _: orders.value()]
    with ThreadPoolExecutor(len(steps)) as threads:
        running = [threads.submit(repeat, step) for step in steps]
        try:
            yield acknowledged
        finally:
            done.set()
    for each in running:
        each.result()


@pytest.mark.slow
@pytest.mark.usefixtures("patient_page")
def test_the_page_tells_how_a_leader_and_a_host_died(
    name: str, browser: Any, request: pytest.FixtureRequest
) -> None:
    rewrite = request.config.getoption("--rewrite")
    calm_s = 15.0 if rewrite else 0.0  # so that the charts have some history

    def sees(pattern: str, selector: str) -> None:
        until(browser, lambda: re.search(pattern, text_of(browser, selector), re.DOTALL))

    island = paxos_ray.launch("shop" if rewrite else name, 3)
    request.addfinalizer(island.shutdown)
    island.actors("carts", Cart)
    server = PageServer("index.html", live_endpoints(paxos_ray.islands))
    with server.in_background(), customers(island) as acknowledged:
        browser.get(f"{server.url}#island={island.name}")
        sees("no new incident", ".recap")
        sees(r"Writes\s+[1-9].*Reads\s+[1-9]", ".activity")
        time.sleep(calm_s)
        before = island.status()
        leader, host = before.citizens[0], before.actors[0].hosts[0]
        os.kill(leader.pid, signal.SIGKILL)
        sees(
            rf"The leader died\.\s+{leader.id}.*elected a new leader.*Writes paused for \d.*"
            "A replacement replica joined",
            ".recap",
        )
        time.sleep(calm_s)
        os.kill(host.pid, signal.SIGKILL)
        sees(rf"A host of group 'carts' died\.\s+{host.id}.*A new host took its place", ".recap")
        sees("Healthy.*Nothing was lost", ".answers")
        time.sleep(calm_s)
        if rewrite:
            take_pictures(browser)

    # A page that is opened afterwards, from another server, shows the same.
    with PageServer("index.html", live_endpoints(lambda: [island.name])).in_background() as server:
        browser.get(server.url)
        sees(rf"{leader.id}\s+Former leader\s+Died at .*{host.id}\s+Host of carts", ".member.gone")
        sees(rf"Replaces {leader.id}\b.*Replaces {host.id}\b", ".member")
        sees(rf"{leader.id} .*died", ".events")
        assert len(browser.find_elements("css selector", ".plot .flag")) >= 2 * 4

        browser.find_element("link text", "carts").click()
        sees(f"Actors\\s+{len(set(acknowledged))}\\s", ".facts")
        browser.find_element("link text", "0").click()
        sees(rf"articles\s+{acknowledged.count(0)}\s", ".view")

        island.shutdown()
        browser.find_element("link text", "Overview").click()
        sees("Shut down.*The leader died", ".answers")


def take_pictures(browser: Any) -> None:
    for file, width, theme in (("page.png", 1400, "light"), ("page-narrow.png", 400, "dark")):
        set_screen(browser, width, 400, theme)
        last = "main" if width > 400 else ".charts figure"
        script = "return document.querySelector(arguments[0]).getBoundingClientRect().bottom"
        set_screen(browser, width, round(browser.execute_script(script, last)) + 8, theme)
        save_picture(browser, DOCS / file)
    set_screen(browser, 1400, 900)
