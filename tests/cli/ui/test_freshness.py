"""The live page and `status` never present a stopped island or old data as live."""

import json
import os
import subprocess
import sys
import time
from threading import Event

import pytest

import paxos_ray
from paxos_ray.cli import folders, secret
from paxos_ray.cli.ui import monitor
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.island.viewer import Viewer
from paxos_ray.remote_clients import stored_folder
from tests.cli.refunds import Refund, reaches
from tests.cli.ui import made_up
from tests.cli.ui.browsing import text_of, until
from tests.support import soon
from tests.support.logged_errors import python_path

pytestmark = pytest.mark.slow

WORKER = """
import sys, threading, paxos_ray

def pack():
    print("packing", flush=True)
    threading.Event().wait()

class Order:
    @paxos_ray.workflow
    async def ship(self):
        await paxos_ray.step(pack)

    def refuse(self):
        raise ValueError("no")

if __name__ == "__main__":
    orders = paxos_ray.embed("shop", storage=sys.argv[1]).actors("orders", Order, attempts=1)
    orders["bob"].refuse.send()
    orders["ann"].ship.options(run_id="r").start()
    sys.stdin.read()
"""
RUN = "view=runs&object=orders&key=text:ann&run=r"


def shows(browser, word):
    """Wait until the bar and the tab title both have this word, or a live island's health."""
    title = "shop · " if word == "Live" else f"shop · {word} ·"
    until(browser, lambda: word in text_of(browser, ".freshness") and title in browser.title)


def is_dimmed(browser):
    return browser.execute_script(
        "return getComputedStyle(document.querySelector('.view')).opacity < 1"
    )


def skip_ahead(browser, seconds):
    script = "const now = Date.now; Date.now = () => now() + 1000 * arguments[0]"
    browser.execute_script(script, seconds)


@pytest.fixture
def worker(tmp_path, monkeypatch):
    """A program that embeds an island and is in a step that never ends."""
    monkeypatch.setattr(stored_folder, "_RELOAD_S", 0.0)
    monkeypatch.setattr(secret, "_candidates", [])
    (tmp_path / "worker.py").write_text(WORKER)
    command = [sys.executable, tmp_path / "worker.py", tmp_path / "state"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=os.environ | {"PYTHONPATH": python_path()}, **pipes) as ran:
        try:
            assert ran.stdout.readline() == b"packing\n"
            yield ran
        finally:
            ran.kill()


def test_a_killed_program_shows_in_every_view_and_in_status(worker, tmp_path, browser, program):
    state = str(tmp_path / "state")
    server = PageServer("index.html", live_endpoints(folders.islands))
    with folders.opened(state), server.in_background():
        island = secret.attach("shop")
        soon.until(lambda: island.status().alarms)
        browser.get(f"{server.url}#island=shop&{RUN}")
        until(browser, lambda: text_of(browser, ".timeline .accent .outcome") == "running")
        shows(browser, "Live")
        worker.kill()
        until(browser, lambda: text_of(browser, ".timeline .warning .outcome") == "interrupted")
        assert text_of(browser, ".timeline .warning .took") == ""
        until(browser, lambda: "last seen running at" in text_of(browser, "[role=alert]"))
        for route, expected in {
            RUN: "a program to run the island",
            "view=runs&object=orders": "interrupted 1",
            "view=objects&object=orders": "No hosts.",
            "view=events": "The island was embedded",
            "": "1 interrupted in orders",
        }.items():
            browser.get(f"{server.url}#island=shop&{route}")
            until(browser, lambda: expected in text_of(browser, ".view"))  # noqa: B023
            shows(browser, "No program")
            until(browser, lambda: "No program is running" in text_of(browser, "[role=alert]"))
            assert is_dimmed(browser)
            assert "running" not in text_of(browser, ".badge, .facts dd, .choices")
        assert "waits for a program" in text_of(browser, "table")
        resources = text_of(browser, ".resources").lower()
        assert "disk" in resources and "memory" not in resources and "hosts" not in resources
        browser.get(f"{server.url}#view=islands")
        until(browser, lambda: text_of(browser, ".islands .outdated .badge.bad") == "No program")
    shown = program("status", "shop", "--address", state).out
    assert shown.startswith("degraded: No program is running")
    assert "hosts 0" in shown and "1 interrupted" in shown
    printed = json.loads(program("status", "shop", "--address", state, "--json").out)
    assert printed["health"] == "degraded"


def test_a_program_that_dies_during_a_request_is_not_shown_as_running(
    worker, tmp_path, patient_page, monkeypatch
):
    def describe_after_death(viewer, name):
        worker.kill()
        worker.wait()
        soon.until(lambda: folders.lacks_program("shop"))
        return describe(viewer, name)

    describe = Viewer.describe
    monkeypatch.setattr(monitor, "POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(Viewer, "describe", describe_after_death)
    with folders.opened(str(tmp_path / "state")):
        endpoints = live_endpoints(folders.islands)
        assert endpoints["island"]("shop")["runs"]
        shown = endpoints["sheet"]("shop", "orders", key="text:ann", run="r")
        assert shown["island"]["health"] == "stopped"
        assert shown["sheet"]["facts"]["State"] == "interrupted"
        monkeypatch.setattr(monitor, "_card", lambda *_: 1 / 0)
        assert endpoints["island"]("shop")["runs"] is None  # the last card says "running"


@pytest.mark.parametrize("route", ["island=shop&view=objects", "view=islands"])
def test_a_view_is_dated_by_the_last_report_of_health(shop, browser, monkeypatch, route):
    known = monitor.KnownState(made_up.status(), seen_at=time.time() - 3_600)
    monkeypatch.setattr(monitor.Monitor, "knowledge", lambda _: known)
    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#{route}")
        expected = time.strftime("%H:%M:%S", time.localtime(known.seen_at))
        until(browser, lambda: text_of(browser, ".freshness time") == expected)


@pytest.mark.parametrize(
    ("error", "word"),
    [(paxos_ray.UnknownIsland("raw"), "Shut down"), (paxos_ray.TimedOut("raw"), "No response")],
)
def test_a_view_that_cannot_be_read_shows_the_health(shop, browser, monkeypatch, error, word):
    def fail(*_, **__):
        raise error

    shop.counter("sold").increment(1_043)
    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#island=shop&view=objects&object=sold")
        until(browser, lambda: "1,043" in text_of(browser))
        with monkeypatch.context() as outage:
            outage.setattr(shop, "status", fail)
            outage.setattr(Viewer, "read_all", fail)
            shows(browser, word)
            assert "1,043" in text_of(browser) and is_dimmed(browser)
            browser.get(f"{server.url}#island=shop&view=runs")
            until(browser, lambda: "1,043" not in text_of(browser))
            shows(browser, word)
            assert "raw" not in text_of(browser) and "as of" not in text_of(browser)
        browser.get(f"{server.url}#island=shop&view=objects&object=gone")
        until(browser, lambda: "no object named 'gone'" in text_of(browser, ".view"))
        shows(browser, "Live")
        until(browser, lambda: "Healthy" in browser.title)


@pytest.mark.parametrize("view", ["", "objects"])
def test_a_view_goes_stale_while_its_request_hangs(shop, browser, view):
    is_awake, is_waiting = Event(), Event()

    def suspendable(endpoint):
        def call(**parameters):
            if not is_awake.is_set():
                is_waiting.set()
                is_awake.wait()
            return endpoint(**parameters)

        return call

    endpoints = live_endpoints(lambda: ["shop"], lambda _: shop)
    server = PageServer("index.html", {path: suspendable(each) for path, each in endpoints.items()})
    is_awake.set()
    with server.in_background():
        browser.get(f"{server.url}#island=shop&view={view}")
        until(browser, lambda: "Healthy" in browser.title and not is_dimmed(browser))
        is_awake.clear()
        try:
            soon.until(is_waiting.is_set)
            skip_ahead(browser, 5)
            shows(browser, "Stale")
            assert "Showing data as of" in text_of(browser, "[role=alert]")
            assert is_dimmed(browser) and "Healthy" not in text_of(browser)
        finally:
            is_awake.set()
        shows(browser, "Live")
        browser.find_element("css selector", ".bar button").click()
        shows(browser, "Paused")
        assert is_dimmed(browser) and "Healthy" not in text_of(browser)


def test_every_view_is_dated_and_dimmed_after_a_shutdown(shop, browser):
    def fail(**_):
        raise paxos_ray.IslandShutDown("over")

    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#island=shop&view=events")
        shows(browser, "Live")
        shop.status = fail
        for view, selector in (("events", ".events"), ("", ".answers"), ("objects", "input")):
            browser.get(f"{server.url}#island=shop&view={view}")
            until(browser, lambda: browser.find_elements("css selector", selector))  # noqa: B023
            shows(browser, "Shut down")
            assert "Showing data as of" in text_of(browser, "[role=alert]")
            assert is_dimmed(browser) and "Healthy" not in text_of(browser)


def test_runs_that_cannot_be_read_again_are_dated(shop, browser, monkeypatch):
    refunds = shop.actors("refunds", Refund, hosts=1)
    reaches(refunds["ann"].request.start(1), "waiting")
    status = made_up.status()
    status.actors = [refunds.status()]
    shop.status = lambda **_: status
    card = monitor._card
    monkeypatch.setattr(monitor, "_card", lambda *both: card(*both) | {"read_at": made_up.NOW - 60})
    server = PageServer("index.html", live_endpoints(lambda: ["shop"], lambda _: shop))
    with server.in_background():
        browser.get(f"{server.url}#island=shop")
        until(browser, lambda: "As last read, at" in text_of(browser, ".card.outdated"))
