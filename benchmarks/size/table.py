"""The results for large objects, as a table and as figures."""

from dataclasses import dataclass

from rich.box import SIMPLE_HEAD
from rich.console import Console, JustifyMethod
from rich.table import Table

from benchmarks.report import TARGETS, Report
from benchmarks.size.steps import REPLACED


@dataclass(frozen=True)
class Row:
    """The results of one step. A value is None if it was not measured.

    - `wait_ms`: the longest wait of another client of this island.
    - `wait_at_s`: when that wait ended, in seconds since the step started.
    - `beside_ms`: the longest client wait on an idle island, caused by machine load.
    - `memory`: the highest memory of a citizen, divided by its memory at rest.
    - `mib`: the highest memory of a citizen.
    - `part_bytes`: the memory per part, for each citizen at rest.
    """

    kind: str
    parts: int
    step: str
    wait_ms: float | None = None
    wait_at_s: float | None = None
    beside_ms: float | None = None
    late_ms: float | None = None
    elections: int | None = None
    governments: int | None = None
    took_s: float | None = None
    memory: float | None = None
    mib: float | None = None
    part_bytes: float | None = None
    trouble: str = ""
    note: str = ""

    def summary(self) -> str:
        """Return the results as one line."""
        cells = zip(HEADS, self.cells(), strict=True)
        texts = [f"{head} {text}" for head, text in cells if text]
        return ", ".join([*texts, *filter(None, (self.trouble, self.note))])

    def cells(self) -> list[str]:
        """Return the row's table cells."""
        figures = (self.wait_ms, self.beside_ms, self.elections, self.took_s, self.memory, self.mib)
        return [f"{self.kind} {self.parts:,}", self.step, *map(_text, figures)]


HEADS = ("of", "step", "wait", "beside", "elected", "took", "memory", "MiB")


def show(console: Console, rows: list[Row]) -> None:
    """Print the table, with missed targets in red."""
    title = "An island of three with a large object (wait, beside: ms; took: s; memory: ×)"
    table = Table(
        title=title, title_justify="left", box=SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0)
    )
    for head in HEADS:
        justify: JustifyMethod = "left" if head in ("of", "step") else "right"
        table.add_column(head, justify=justify, no_wrap=True)
    last = {(row.kind, row.parts): row for row in rows}
    for row in rows:
        cells = row.cells()
        for place, figure, key in (
            (2, row.wait_ms, "size.longest_wait_ms"),
            (4, row.elections, "size.elections"),
            (6, row.memory, "size.memory"),
        ):
            if figure is not None and figure > TARGETS[key].bound:
                cells[place] = f"[red]{cells[place]}[/]"
        table.add_row(*cells, end_section=row is last.get((row.kind, row.parts)))
    console.print(table)
    for row in rows:
        for remark in filter(None, (row.trouble, row.note)):
            line = f"{row.kind} {row.parts:,}, {row.step}: {remark}"
            console.print(line, highlight=False, markup=False, soft_wrap=True)


def report_of(rows: list[Row]) -> Report:
    """Return a report with the worst values as figures, and each step as a detail."""
    report = Report()
    worst: dict[str, list[float | None]] = {
        "size.longest_wait_ms": [row.wait_ms for row in rows],
        "size.elections": [row.elections for row in rows],
        "size.memory": [row.memory for row in rows],
        "size.replaced_s": [row.took_s for row in rows if row.step == REPLACED],
    }
    for key, figures in worst.items():
        known = [figure for figure in figures if figure is not None]
        if known:
            report.figures[key] = float(max(known))
    replaced = {(r.kind, r.parts): r.took_s for r in rows if r.step == REPLACED and not r.trouble}
    growths = [
        took_s / before_s
        for (kind, parts), took_s in replaced.items()
        if took_s and (before_s := replaced.get((kind, parts // 10)))
    ]
    if growths:
        report.figures["size.replaced_growth"] = max(growths)
    for row in rows:
        key = f"size.{row.kind}.{row.parts}.{row.step.replace(' ', '_')}"
        report.details[key] = {
            name: float(figure)
            for name, figure in vars(row).items()
            if name != "parts" and isinstance(figure, int | float)
        }
        if row.trouble:
            report.details[f"{key}.trouble"] = row.trouble
    return report


def _text(figure: float | None) -> str:
    if figure is None:
        return ""
    return f"{figure:,.0f}" if figure >= 20 or isinstance(figure, int) else f"{figure:.1f}"
