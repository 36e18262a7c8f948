"""Functions for tests that use a page, with or without a browser."""

import json
import urllib.request
from collections.abc import Callable
from io import BytesIO
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from paxos_ray.cli.ui.server import PageServer
from tests.support import soon

LIMIT_S = 60.0


class Keys:
    """The codes that the WebDriver standard gives to special keys. Selenium has them too, but the
    files of tests must be importable without it."""

    BACKSPACE = "\ue003"
    TAB = "\ue004"
    ENTER = "\ue007"
    ESCAPE = "\ue00c"
    END = "\ue010"
    HOME = "\ue011"
    RIGHT = "\ue014"


def ask(server: PageServer, path: str, /, **query: object) -> Any:
    """The reply of a JSON endpoint. Raises `HTTPError`."""
    url = f"{server.url.partition('?')[0]}{path}?{urlencode({**query, 'token': server.token})}"
    with urllib.request.urlopen(url, timeout=LIMIT_S) as response:
        return json.load(response)


def set_screen(browser: Any, width: int, height: int, theme: str = "light") -> None:
    """Give the page this size in pixels, and the theme "light" or "dark"."""
    size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    features = [{"name": "prefers-color-scheme", "value": theme}]
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})


def actions(browser: Any) -> Any:
    """An empty chain of actions with the mouse and the keyboard."""
    from selenium.webdriver import ActionChains  # of the extra `dev`

    return ActionChains(browser)


def press(browser: Any, *keys: str) -> None:
    actions(browser).send_keys(*keys).perform()


def has_focus(browser: Any, selector: str) -> bool:
    return browser.execute_script("return document.activeElement.matches(arguments[0])", selector)


def save_picture(browser: Any, path: Path) -> None:
    """Save a screenshot for the docs. With 256 colours, it takes a third of the space."""
    from PIL import Image  # of the extra `docs`

    picture = Image.open(BytesIO(browser.get_screenshot_as_png())).convert("RGB")
    picture.quantize(256, Image.Quantize.MAXCOVERAGE).save(path, optimize=True)


def text_of(browser: Any, selector: str = "body") -> str:
    """The visible text of all elements that match a CSS selector, in one step of the page."""
    script = "return [...document.querySelectorAll(arguments[0])].map((e) => e.innerText)"
    return "\n".join(browser.execute_script(script, selector))


def until(browser: Any, predicate: Callable[[], object]) -> None:
    """Wait until the predicate holds. The failure shows the page's text."""
    soon.until(predicate, lambda: text_of(browser))
