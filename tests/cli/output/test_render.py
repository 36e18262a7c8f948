"""Tables in terminals of different widths, and in files."""

import io

import pytest

from paxos_ray.cli.output.render import _Console, cell, print_table, table


class Terminal(io.StringIO):
    """A terminal that keeps what is printed."""

    def isatty(self) -> bool:
        return True


def printed(columns: int, monkeypatch: pytest.MonkeyPatch, file: io.StringIO) -> list[str]:
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    rows = table("citizen", "node", "")
    rows.add_row("founder", cell("10.0.0.1 [zone-a]"), "new")
    rows.add_row("b1", "", "")
    print_table("Citizens", rows, ["a note"], _Console(file=file))
    return file.getvalue().replace("\x1b[1m", "").replace("\x1b[0m", "").splitlines()


def test_a_table_that_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    title, *lines, note = printed(60, monkeypatch, Terminal())
    assert (title, note) == ("Citizens", "a note")
    assert any("founder" in line and "10.0.0.1 [zone-a]" in line for line in lines)
    assert lines[-1].startswith("└")


def test_a_table_that_does_not_fit_is_printed_as_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    assert printed(30, monkeypatch, Terminal()) == [
        "Citizens",
        "citizen founder, node 10.0.0.1 [zone-a], new",
        "citizen b1",
        "a note",
    ]


def test_a_file_has_no_width_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    assert printed(30, monkeypatch, io.StringIO()) == printed(200, monkeypatch, Terminal())
