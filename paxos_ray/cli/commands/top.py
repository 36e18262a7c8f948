"""`paxos-ray top`: a live view of an island."""

import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import TYPE_CHECKING, Annotated

import typer
from rich.cells import cell_len
from rich.console import Group
from rich.live import Live
from rich.table import Table

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.options import Address, IslandName, number
from paxos_ray.cli.output.render import STYLES, cell, out
from paxos_ray.cli.output.status_table import COLUMNS, cells_of, notes
from paxos_ray.cli.signals import until_pipe_closes

if TYPE_CHECKING:
    from paxos_ray import CitizenStatus, IslandStatus

_STATUS_TIMEOUT_S = 10.0

_NUMBERS = ("behind", "reads/s", "log bytes")
_OPTIONAL_COLUMNS = ("log bytes", "applied", "process", "node")
"""The columns to drop on a narrow terminal, in order."""

_GAP = 2  # characters between columns


def top(
    name: IslandName,
    interval: Annotated[
        float, typer.Option("--interval", min=0.1, metavar="SECONDS", help="The refresh interval.")
    ] = 1.0,
    count: Annotated[int | None, number("--count", "Exit after this many refreshes.")] = None,
    address: Address = None,
) -> None:
    """Show a live view of an island's health, rates and lag.

    The command runs until Ctrl-C. If the output is not a terminal, each refresh is printed below
    the previous one.
    """
    with until_pipe_closes(), cluster.running(address):
        island, last = secret.attach(name), None
        live = Live(console=out, screen=True, auto_refresh=False) if out.is_terminal else None
        with live or nullcontext() as screen:
            while count is None or count > 0:
                began = time.monotonic()
                status = island.status(timeout_s=_STATUS_TIMEOUT_S)
                sample = StatusSample(status, time.monotonic(), last)
                if screen is None:
                    out.print(sample.view(), "")
                else:
                    screen.update(sample.view(), refresh=True)
                last, count = sample, None if count is None else count - 1
                if count != 0:
                    time.sleep(max(0.0, began + interval - time.monotonic()))


class StatusSample:
    """An island's status at time `at` (in seconds), with rates since the last sample."""

    def __init__(self, status: IslandStatus, at: float, last: StatusSample | None) -> None:
        self.status = status
        self.at = at
        self._before = (
            {} if last is None else {citizen.id: citizen for citizen in last.status.citizens}
        )
        self._elapsed_s = 0.0 if last is None else at - last.at

    def view(self) -> Group:
        """Render the health, rates, citizen table and notes."""
        status = self.status
        health = f"{status.health}: {status.health_reason}"
        return Group(
            cell(health, f"bold {STYLES[status.health]}"),
            cell(self.title, "bold"),
            cell(self.activity()),
            self.citizens(),
            *map(cell, notes(status)),
        )

    @property
    def title(self) -> str:
        """The island and its leader."""
        status, leader = self.status, self.status.leader
        if leader is None or status.government is None:
            return f"{status.name}: there is no leader"
        return f"{status.name}: {leader.id} leads government {status.government.position}"

    def activity(self) -> str:
        """Format the rates and session count, if known. The first sample has no rates."""
        status, leader = self.status, self.status.leader
        if leader is None:
            return ""
        parts = []
        if (writes := self._rate(leader, lambda citizen: citizen.writes)) is not None:
            parts.append(f"{writes:,.0f} writes/s")
        reads = [rate for each in status.citizens if (rate := self._rate(each, _reads)) is not None]
        if reads:
            parts.append(f"{sum(reads):,.0f} reads/s")
        if leader.sessions is not None:
            parts.append(f"{leader.sessions:,} session{'s' * (leader.sessions != 1)}")
        return ", ".join(parts)

    def citizens(self) -> Table:
        """Build the citizen table, with as many columns as fit in the terminal."""
        rows = [self._cells(citizen) for citizen in self.status.citizens]
        widths = {
            column: max([len(column), *(cell_len(row[column]) for row in rows)])
            for column in (*COLUMNS, *_NUMBERS)
        }
        for column in _OPTIONAL_COLUMNS:
            if sum(widths.values()) + _GAP * (len(widths) - 1) > out.width:
                del widths[column]
        table = Table(box=None, padding=(0, _GAP // 2), pad_edge=False)
        for column in widths:
            table.add_column(column, justify="right" if column in _NUMBERS else "left")
        for citizen, row in zip(self.status.citizens, rows, strict=True):
            table.add_row(
                *(cell(row[column]) for column in widths), style="" if citizen.alive else "red"
            )
        return table

    def _cells(self, citizen: CitizenStatus) -> dict[str, str]:
        leader = self.status.leader
        top = None if leader is None else leader.top
        behind = None if citizen.applied is None or top is None else citizen.applied.entries_to(top)
        numbers = (behind, self._rate(citizen, _reads), citizen.log_weight)
        texts = ("" if number is None else f"{number:,.0f}" for number in numbers)
        return dict(
            zip((*COLUMNS, *_NUMBERS), (*cells_of(citizen, self.status), *texts), strict=True)
        )

    def _rate(
        self, citizen: CitizenStatus, count: Callable[[CitizenStatus], int | None]
    ) -> float | None:
        """Return a citizen counter's rate per second since the last sample, or None if unknown."""
        before = self._before.get(citizen.id)
        if before is None or before.pid != citizen.pid or self._elapsed_s <= 0:
            return None
        first, last = count(before), count(citizen)
        if first is None or last is None or last < first:
            return None
        return (last - first) / self._elapsed_s


def _reads(citizen: CitizenStatus) -> int | None:
    """Return the number of reads a citizen has served, across all consistency levels."""
    return None if citizen.reads is None else citizen.reads + (citizen.linearizable_reads or 0)
