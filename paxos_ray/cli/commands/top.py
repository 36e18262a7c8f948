"""`paxos-ray top`: an island as it is, again and again."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Group
from rich.live import Live
from rich.text import Text

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.options import Address, IslandName, number
from paxos_ray.cli.output.render import cell, out, print_table, table
from paxos_ray.cli.output.status_table import COLUMNS, cells_of, notes
from paxos_ray.cli.signals import while_read

if TYPE_CHECKING:
    from rich.table import Table

    from paxos_ray import CitizenStatus, IslandStatus

_LIMIT_S = 10.0


def top(
    name: IslandName,
    interval: Annotated[
        float, typer.Option(min=0.1, metavar="SECONDS", help="The time between two looks.")
    ] = 1.0,
    count: Annotated[int | None, number("End after this many looks.")] = None,
    address: Address = None,
) -> None:
    """Show an island again and again: who leads, how much is written and read, and who is behind.

    The command runs until Ctrl-C. If the output is no terminal, each look is printed below the last
    one.
    """
    with while_read(), cluster.running(address):
        island, last = secret.attach(name), None
        screen = None
        if out.is_terminal:
            screen = Live(console=out, screen=True, auto_refresh=False)
        try:
            if screen is not None:
                screen.start()
            while count is None or count > 0:
                began = time.monotonic()
                look = Look(island.status(timeout_s=_LIMIT_S), time.monotonic(), last)
                if screen is None:
                    look.show()
                else:
                    screen.update(Group(Text(look.title, "bold"), look.citizens(), *look.notes()))
                    screen.refresh()
                last, count = look, None if count is None else count - 1
                if count != 0:
                    time.sleep(max(0.0, began + interval - time.monotonic()))
        finally:
            if screen is not None:
                screen.stop()


class Look:
    """The status of an island at the time `at`, in seconds, and how it differs from the last
    one."""

    def __init__(self, status: IslandStatus, at: float, last: Look | None) -> None:
        self.status = status
        self.at = at
        self._before = {} if last is None else {each.id: each for each in last.status.citizens}
        self._past_s = 0.0 if last is None else at - last.at

    @property
    def title(self) -> str:
        """The island in one line."""
        status, leader = self.status, self.status.leader
        if leader is None or status.government is None:
            return f"{status.name}: there is no leader"
        reads = sum(self._reads(each) or 0 for each in status.citizens)
        parts = [
            f"{status.name}: {leader.id} leads government {status.government.position}",
            f"{self._entries(leader):,.0f} entries/s",
            f"{reads:,.0f} reads/s",
            f"{leader.sessions or 0:,} sessions",
        ]
        return ", ".join(parts)

    def citizens(self) -> Table:
        """A row for each citizen."""
        shown = table(*COLUMNS, "behind", "reads/s", "log bytes", right=(5, 6, 7))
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
            shown.add_row(*(cell(text, style) for text in row))
        return shown

    def notes(self) -> list[Text]:
        """What else there is to know, a line each."""
        return [Text(note) for note in notes(self.status)]

    def show(self) -> None:
        """Print it."""
        print_table(self.title, self.citizens(), [*notes(self.status), ""])

    def _entries(self, leader: CitizenStatus) -> float:
        """The entries a second that the log has got since the last look."""
        before = self._before.get(leader.id)
        if before is None or before.top is None or self._past_s <= 0:
            return 0.0
        return before.top.entries_to(leader.top) / self._past_s

    def _reads(self, citizen: CitizenStatus) -> float | None:
        """The reads a second that it has answered without the leader since the last look."""
        before = self._before.get(citizen.id)
        if before is None or before.reads is None or citizen.reads is None or self._past_s <= 0:
            return None
        return max(0, citizen.reads - before.reads) / self._past_s
