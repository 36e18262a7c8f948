"""Draws the Grafana dashboard's panels while injecting faults into an island.

Prometheus scrapes the metrics as it would in production, and evaluates the queries in the dashboard
file.
"""

import json
import os
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from html import escape
from pathlib import Path
from shutil import which
from typing import Any, NamedTuple
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import urlopen

import ray
from rich.console import Console

import paxos_ray
from benchmarks.counters import coordinator_pid, leader_pid, local_ray
from paxos_ray.chaos import kill
from paxos_ray.wire.errors import IslandError

NAME = "shop"
CITIZENS = 3
SCRAPE_S = 2
CALM_S = 50.0
"""How long the island is left alone before each fault, in seconds."""

DASHBOARD = Path(__file__).resolve().parent.parent / "docs" / "grafana.json"
_REPORTS = "RAY_metrics_report_interval_ms"
_CONFIG = """
global: {scrape_interval: %ds}
scrape_configs:
  - job_name: ray
    static_configs: [{targets: ["127.0.0.1:%d"]}]
    %s
"""
_TOKEN = Path("~/.ray/auth_token").expanduser()  # Ray requires it for scraping


class Fault(NamedTuple):
    """An injected fault, with its start and end as Unix times in seconds."""

    what: str
    began: float
    ended: float


class Series(NamedTuple):
    """One line in a panel: a label and segments of (time, value) pairs.

    A new segment starts whenever the coordinator restarts.
    """

    label: str
    parts: list[list[tuple[float, float]]]


def draw(console: Console, path: Path) -> None:
    """Inject faults into an island, and write the panels to `path` as SVG.

    Raises `FileNotFoundError` if Prometheus is not installed.
    """
    if which("prometheus") is None:
        raise FileNotFoundError("Prometheus is missing: apt-get install prometheus")
    os.environ[_REPORTS] = str(1000 * SCRAPE_S)
    with local_ray():
        island = paxos_ray.launch(NAME, CITIZENS, progress=False)
        with _prometheus(ray.nodes()[0]["MetricsExportPort"]) as ask, _writing(island):
            began = time.time()
            faults = [_inflict(console, *each) for each in _faults(island)]
            time.sleep(CALM_S)
            panels = list(_panels(ask, began, time.time()))
        island.shutdown()
    path.write_text(_svg(panels, faults, began, time.time()), "utf-8")


# -- faults and load ---------------------------------------------------------------------------


def _faults(island: paxos_ray.Island) -> Iterator[tuple[str, Callable[[], object], float]]:
    """Yield each fault's label, the function that injects it, and its duration in seconds."""
    yield "leader killed", lambda: kill(leader_pid(island)), 0.0
    yield "a follower frozen", lambda: _freeze(island, 1), 15.0
    yield "coordinator killed", lambda: kill(coordinator_pid(island)), 0.0
    yield "majority frozen", lambda: _freeze(island, 2), 15.0
    yield "scaled to 5", lambda: island.scale(5, timeout_s=60), 0.0


def _inflict(console: Console, what: str, function: Callable[[], object], lasts_s: float) -> Fault:
    time.sleep(CALM_S)
    console.print(what, highlight=False)
    began = time.time()
    frozen = function()
    time.sleep(lasts_s)
    if isinstance(frozen, list):
        for pid in frozen:
            kill(pid, signal.SIGCONT)
    return Fault(what, began, time.time())


def _freeze(island: paxos_ray.Island, number: int) -> list[int]:
    voters = [c.pid for c in island.status().citizens if c.seat in ("majority", "minority")]
    frozen = [pid for pid in voters[:number] if pid]
    for pid in frozen:
        kill(pid, signal.SIGSTOP)
    return frozen


@contextmanager
def _writing(island: paxos_ray.Island) -> Iterator[None]:
    """Run a client that makes about a hundred increments and ten reads per second."""
    ended = threading.Event()
    counter = island.counter("orders")

    def write() -> None:
        number = 0
        while not ended.wait(0.01):
            number += 1
            with suppress(IslandError):
                (counter.value if number % 10 == 0 else counter.increment)()

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


# -- Prometheus queries ------------------------------------------------------------------------


@contextmanager
def _prometheus(port: int) -> Iterator[Callable[..., Any]]:
    """Run Prometheus against the given metrics port, and yield a function to query its HTTP API."""
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder) / "prometheus.yml"
        proof = f"authorization: {{credentials_file: {_TOKEN}}}" if _TOKEN.exists() else ""
        config.write_text(_CONFIG % (SCRAPE_S, port, proof))
        own = _free_port()
        command = [
            *("prometheus", f"--config.file={config}", f"--storage.tsdb.path={folder}/data"),
            f"--web.listen-address=127.0.0.1:{own}",
        ]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:

            def ask(path: str, **query: object) -> Any:
                with urlopen(f"http://127.0.0.1:{own}/{path}?{urlencode(query)}") as answer:
                    return json.load(answer)

            try:
                _await_start(ask)
                yield ask
            finally:
                process.terminate()


def _free_port() -> int:
    import socket

    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return int(free.getsockname()[1])


def _await_start(ask: Callable[..., Any]) -> None:
    deadline = time.monotonic() + 30
    while True:
        try:
            ask("api/v1/status/runtimeinfo")
            return
        except URLError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def _panels(
    ask: Callable[..., Any], began: float, ended: float
) -> Iterator[tuple[str, str, list[Series]]]:
    """Yield the title, unit and lines of each nonempty panel."""
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        lines: dict[str, Series] = {}
        for target in panel["targets"]:
            query = target["expr"].replace("$island", NAME).replace("$window", "1m")
            reply = ask("api/v1/query_range", query=query, start=began, end=ended, step=SCRAPE_S)
            for found in reply["data"]["result"]:
                label = target["legendFormat"]
                for name, value in found["metric"].items():
                    label = label.replace("{{" + name + "}}", value)
                label = label.removeprefix(f"{NAME}: ").removeprefix(f"{NAME}/")
                points = [(float(at), float(value)) for at, value in found["values"]]
                lines.setdefault(label, Series(label, [])).parts.append(points)
        if lines:
            unit = panel["fieldConfig"]["defaults"]["unit"]
            yield panel["title"], unit, [lines[label] for label in sorted(lines)]


# -- the picture -------------------------------------------------------------------------------

COLORS = ("#3274d9", "#e0752d", "#3f9b4f", "#a352cc", "#c4162a", "#8f8f8f", "#b8860b")
WIDTH, HEIGHT, MARGIN, TOP = 470, 190, 46, 40
COLUMNS = 2


def _svg(
    panels: list[tuple[str, str, list[Series]]], faults: list[Fault], began: float, ended: float
) -> str:
    rows = -(-len(panels) // COLUMNS)
    size = COLUMNS * WIDTH, rows * HEIGHT + 22 * len(faults) // 2
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {size[0]} {size[1]}" '
        'font-family="system-ui, sans-serif" font-size="11">',
        f'<rect width="{size[0]}" height="{size[1]}" fill="#fff"/>',
    ]
    for number, (title, unit, lines) in enumerate(panels):
        left, top = number % COLUMNS * WIDTH, number // COLUMNS * HEIGHT
        parts.append(f'<g transform="translate({left} {top})">')
        parts += _panel(title, unit, lines, faults, (began, ended))
        parts.append("</g>")
    for number, fault in enumerate(faults, 1):
        x, y = 12 + (number - 1) % 3 * 300, rows * HEIGHT + 16 + (number - 1) // 3 * 18
        parts.append(f'<text x="{x}" y="{y}">{number}: {escape(fault.what)}</text>')
    return "\n".join([*parts, "</svg>\n"])


def _panel(
    title: str, unit: str, lines: list[Series], faults: list[Fault], time_range: tuple[float, float]
) -> Iterator[str]:
    began, ended = time_range
    most = max(value for line in lines for part in line.parts for _, value in part) or 1.0

    def x(at: float) -> float:
        return round(MARGIN + (at - began) / (ended - began) * (WIDTH - MARGIN - 14), 1)

    def y(value: float) -> float:
        return round(HEIGHT - 34 - value / most * (HEIGHT - 34 - TOP), 1)

    yield f'<text x="{MARGIN}" y="18" font-weight="600" font-size="13">{escape(title)}</text>'
    for number, fault in enumerate(faults, 1):
        wide = max(1.5, x(fault.ended) - x(fault.began))
        yield (
            f'<rect x="{x(fault.began)}" y="{TOP - 4}" width="{wide}" height="{y(0) - TOP + 4}" '
            'fill="#c4162a" opacity="0.18"/>'
        )
        yield f'<text x="{x(fault.began)}" y="{TOP - 7}" fill="#a33">{number}</text>'
    for value in (0.0, most / 2, most):
        yield f'<path d="M{MARGIN} {y(value)}H{WIDTH - 14}" stroke="#ddd"/>'
        shown = _short(value, unit)
        yield f'<text x="{MARGIN - 5}" y="{y(value) + 4}" text-anchor="end">{shown}</text>'
    for number, line in enumerate(lines):
        color = COLORS[number % len(COLORS)]
        for part in line.parts:
            path = " ".join(f"{x(at)},{y(value)}" for at, value in part)
            yield f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="1.5"/>'
        if number < 6:
            yield (
                f'<text x="{MARGIN + number * 68}" y="{HEIGHT - 14}" fill="{color}">'
                f"{escape(line.label[:12])}</text>"
            )


def _short(value: float, unit: str) -> str:
    if unit == "s":
        return f"{1000 * value:.3g} ms"
    if unit == "bytes":
        return f"{value / 1e6:.3g} MB"
    return f"{value:.3g}"
