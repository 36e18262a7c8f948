"""A browser, and an island whose status is made up, for the tests of the pages."""

import os
import shutil
import time
from collections.abc import Iterator
from typing import Any

import pytest

from paxos_ray import testing
from paxos_ray.cli.ui import monitor
from tests.cli.ui import made_up
from tests.cli.ui.browsing import set_screen
from tests.durable import outside
from tests.support.extras import require
from tests.support.soon import SOON_S


@pytest.fixture(scope="module")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """Chromium without a window, shared by the tests of a module."""
    require("selenium")
    program, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if not (program and driver):
        assert os.environ.get("PAXOS_RAY_BROWSER") != "must", "there is no chromium or chromedriver"
        pytest.skip("needs the packages chromium and chromium-driver")
    from selenium import webdriver
    from selenium.common.exceptions import WebDriverException

    options = webdriver.ChromeOptions()
    options.binary_location = program
    options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
    quiet = ("gpu", "quic", "background-networking", "component-update", "sync")
    for flag in ("headless", "no-first-run", *(f"disable-{item}" for item in quiet)):
        options.add_argument(f"--{flag}")
    # Whatever the flags above miss, no name of another host resolves.
    options.add_argument("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    options.add_argument(f"--user-data-dir={tmp_path_factory.mktemp('chromium')}")
    options.add_argument("--hide-scrollbars")
    options.add_argument("--disable-lcd-text")  # no coloured fringes in the pictures
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")  # it does not start as root otherwise
    for left in (2, 1, 0):  # on a busy machine it may not start in time
        try:
            browser = webdriver.Chrome(options, webdriver.ChromeService(driver))
            break
        except WebDriverException:
            if not left:
                raise
    yield browser
    browser.quit()


@pytest.fixture
def browser(chromium: Any) -> Iterator[Any]:
    """Selenium's driver, 1,400 pixels wide and light. The test fails if a script has raised an
    exception, or the page has broken its Content Security Policy."""
    set_screen(chromium, 1400, 900)
    yield chromium
    errors = [item for item in chromium.get_log("browser") if item["source"] != "network"]
    chromium.get("about:blank")
    assert errors == []


@pytest.fixture
def patient_page(monkeypatch: pytest.MonkeyPatch) -> None:
    """The page waits for a slow island. Otherwise it may show what was known before, or a notice
    that moves whatever the test is about to click."""
    for limit in ("PATIENCE_S", "LATE_S"):
        monkeypatch.setattr(monitor, limit, SOON_S)


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch, patient_page: None) -> Iterator[Any]:
    monkeypatch.setattr(made_up, "NOW", time.time())  # it may have been imported long ago
    samples = [
        monitor.Sample(made_up.NOW - 60 + second, 100.0 + second, 5.0, 0.001, 0.004, 1)
        for second in range(60)
    ]
    monkeypatch.setattr(monitor, "POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(monitor, "recent_samples", lambda _, since, **__: (*samples,) * (not since))
    with testing.island("shop") as island:
        events = made_up.failover()
        vars(island).update(status=lambda **_: made_up.status(), events=lambda **_: events)
        yield island
    outside.end_test()
