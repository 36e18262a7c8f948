"""Draws the comparison as a bar chart.

The chart has its own background, because the surrounding page may be light or dark.
"""

from collections.abc import Iterator, Mapping
from html import escape
from typing import Any, NamedTuple

from benchmarks.peers.compare import CLIENTS, SYSTEMS
from benchmarks.peers.on_ray import Island
from benchmarks.peers.system import System

MARGIN, LABELS, PANEL, BAR, TOP, ROW = 16, 230, 160, 95, 62, 40
INK, FAINT, OWN, OTHER = "#1f2328", "#59636e", "#3f51b5", "#9aa4af"


class Panel(NamedTuple):
    """One metric for all systems, on a linear scale from zero."""

    key: str
    title: str
    unit: str


PANELS = (
    Panel("p50_ms", "One write", "ms, lower is better"),
    Panel("together_per_s", f"{CLIENTS} concurrent clients", "writes per second"),
    Panel("pipelined_per_s", "One client, pipelined", "writes per second"),
    Panel("failover_ms", "Leader killed", "pause in ms"),
)


def draw(report: Mapping[str, Any]) -> str:
    """Render the JSON output of `peers` as SVG, omitting systems that were not installed."""
    details = {system: report[f"peers.{system.key}"] for system in SYSTEMS}
    rows = {system: each for system, each in details.items() if isinstance(each, dict)}
    width, height = LABELS + PANEL * len(PANELS), TOP + ROW * len(rows) + MARGIN // 2
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}"'
        f' height="{height}" role="img" font-family="Helvetica, Arial, sans-serif">',
        "<title>A short write on each system, in memory on one machine</title>",
        f'<rect width="{width}" height="{height}" rx="8" fill="#f6f8fa"/>',
        *_label(MARGIN, MARGIN, "A short write", "in memory, on one machine"),
    ]
    for row, system in enumerate(rows):
        parts += _label(MARGIN, TOP + ROW * row, system.title, system.caption)
    for column, panel in enumerate(PANELS):
        parts += _panel(LABELS + PANEL * column, panel, rows)
    return "\n".join([*parts, "</svg>\n"])


def _panel(x: int, panel: Panel, rows: Mapping[type[System], dict[str, float]]) -> Iterator[str]:
    yield from _label(x, MARGIN, panel.title, panel.unit)
    largest = max(figures.get(panel.key, 0) for figures in rows.values())
    for row, (system, figures) in enumerate(rows.items()):
        y, value = TOP + ROW * row, figures.get(panel.key)
        if value is None:
            yield _text(x, y + 19, "not measured", 12, FAINT)
            continue
        length = max(1, round(BAR * value / largest))
        color = OWN if issubclass(system, Island) else OTHER
        yield f'<rect x="{x}" y="{y + 5}" width="{length}" height="18" fill="{color}"/>'
        yield _text(x + length + 5, y + 19, f"{float(f'{value:.2g}'):,g}", 13, INK)


def _label(x: int, y: int, title: str, caption: str) -> list[str]:
    return [_text(x, y + 12, title, 14, INK), _text(x, y + 27, caption, 12, FAINT)]


def _text(x: int, y: int, text: str, size: int, color: str) -> str:
    return f'<text x="{x}" y="{y}" font-size="{size}" fill="{color}">{escape(text)}</text>'
