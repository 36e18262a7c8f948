"""How `paxos-ray log` prints entries as text."""

from paxos_ray import LogEntry, LogOperation, Position
from paxos_ray.cli.commands.log import _as_text
from paxos_ray.machines.values.reprs import escaped


def entry(*operations: LogOperation) -> LogEntry:
    return LogEntry(Position(1, 4), 1_500, session=Position(1, 2), operations=operations)


def test_an_operation_is_one_line_even_if_it_contains_line_breaks() -> None:
    failed = LogOperation(1, "a\nb", "put", ("x\ny",), None, ValueError("no\n\x1b[2Jway"))
    (line,) = _as_text(entry(failed), short=False)
    assert escaped(line) == "a\\nb.put('x\\ny') raises ValueError: no\\n\\x1b[2Jway"


def test_long_values_are_cut_on_a_terminal_only() -> None:
    called = entry(LogOperation(1, "stock", "put", ("x" * 1_000,), None))
    (whole,), (short,) = _as_text(called, short=False), _as_text(called, short=True)
    assert f"put('{'x' * 1_000}') -> None" in whole
    assert "x… (1002 characters)) -> None" in short
