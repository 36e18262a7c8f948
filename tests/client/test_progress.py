"""The progress of a long operation, when standard error is a file or a pipe."""

from unittest.mock import Mock

import pytest

from paxos_ray.client import progress
from paxos_ray.client.progress import display


@pytest.fixture(autouse=True)
def _no_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rich.console.Console.is_terminal", False)  # despite FORCE_COLOR


@pytest.mark.parametrize(
    ("interval_s", "expected"),
    [(0.0, ["copy: 1 of 2", "copy: 2 of 2\\n"]), (1e9, ["copy: 1 of 2"])],
)
def test_a_change_gets_a_line_unless_one_was_just_printed(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    interval_s: float,
    expected: list[str],
) -> None:
    monkeypatch.setattr(progress, "LINE_INTERVAL_S", interval_s)
    with display("copy", True) as report:
        for text in ("1 of 2", "1 of 2", "2 of 2\n"):
            report(text)
    assert capsys.readouterr().err.splitlines() == expected


def test_nothing_is_printed_by_default(capsys: pytest.CaptureFixture[str]) -> None:
    with display("copy", None) as report:
        report("1 of 2")
    assert capsys.readouterr().err == ""


def test_a_closed_pipe_does_not_interrupt_the_operation(monkeypatch: pytest.MonkeyPatch) -> None:
    write = Mock(side_effect=BrokenPipeError)
    with display("copy", True) as report, monkeypatch.context() as patch:
        patch.setattr("sys.stderr", Mock(write=write))
        report("1 of 2")
    write.assert_called_once()
