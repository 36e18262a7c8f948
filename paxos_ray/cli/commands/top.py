"""`paxos-ray top`: a live view of an island."""

from __future__ import annotations

import time
from contextlib import nullcontext
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Group
from rich.live import Live
from rich.text import Text

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.options import Address, IslandName, number
from paxos_ray.cli.output.render import cell, out, print_table, table
from paxos_ray.cli.output.status_table import COLUMNS, cells_of, notes
from paxos_ray.cli.signals import until_pipe_closes

if TYPE_CHECKING:
    from rich.table import Table

    from paxos_ray import CitizenStatus, IslandStatus

_STATUS_TIMEOUT_S = 10.0


def top(
    name: IslandName,
    interval: Annotated[
        float, typer.Option(min=0.1, metavar="SECONDS", help="The refresh interval.")
    ] = 1.0,
    count: Annotated[int | None, number("Exit after this many refreshes.")] = None,
    address: Address = None,
) -> None:
    """Show a live view of an island: its leader, its write and read rates, and each citizen's lag.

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
                    sample.show()
                else:
                    screen.update(
                        Group(Text(sample.title, "bold"), sample.citizens(), *sample.notes())
                    )
                    screen.refresh()
                last, count = sample, None if count is None else count - 1
                if count != 0:
                    time.sleep(max(0.0, began + interval - time.monotonic()))


class StatusSample:
    """The status of an island at the time `at`, in seconds, with the rates since the previous
    sample."""

    def __init__(self, status: IslandStatus, at: float, last: StatusSample | None) -> None:
        self.status = status
        self.at = at
        self._before = (
            {} if last is None else {citizen.id: citizen for citizen in last.status.citizens}
        )
        self._elapsed_s = 0.0 if last is None else at - last.at

    @property
    def title(self) -> str:
        """The island in one line."""
        status, leader = self.status, self.status.leader
        if leader is None or status.government is None:
            return f"{status.name}: there is no leader"
        reads = sum(self._reads(citizen) or 0 for citizen in status.citizens)
        parts = [
            f"{status.name}: {leader.id} leads government {status.government.position}",
            f"{self._entries(leader):,.0f} entries/s",
            f"{reads:,.0f} reads/s",
            f"{leader.sessions or 0:,} sessions",
        ]
        return ", ".join(parts)

    def citizens(self) -> Table:
        """A row for each citizen."""
        rows = table(*COLUMNS, "behind", "reads/s", "log bytes", right=(5, 6, 7))
        leader = self.status.leader
        for citizen in self.status.citizens:
            top = None if leader is None else leader.top
            applied = citizen.applied
            row = [
                *cells_of(citizen, self.status),
                "" if applied is None else f"{applied.entries_to(top):,}",
                f"{self._reads(citizen) or 0:,.0f}",
                f"{citizen.log_weight or 0:,}",
            ]
            style = "" if citizen.alive else "red"
            rows.add_row(*(cell(text, style) for text in row))
        return rows

    def notes(self) -> list[Text]:
        """The notes below the table, one line each."""
        return [Text(note) for note in notes(self.status)]

    def show(self) -> None:
        """Print the title, the table and the notes."""
        print_table(self.title, self.citizens(), [*notes(self.status), ""])

    def _entries(self, leader: CitizenStatus) -> float:
        """The entries committed per second since the previous sample."""
        before = self._before.get(leader.id)
        if before is None or before.top is None or self._elapsed_s <= 0:
            return 0.0
        return before.top.entries_to(leader.top) / self._elapsed_s

    def _reads(self, citizen: CitizenStatus) -> float | None:
        """The reads per second that a citizen has answered locally since the previous sample."""
        before = self._before.get(citizen.id)
        if before is None or before.reads is None or citizen.reads is None or self._elapsed_s <= 0:
            return None
        return max(0, citizen.reads - before.reads) / self._elapsed_s
