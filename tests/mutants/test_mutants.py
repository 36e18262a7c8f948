"""Every mutant is detected as the table says, and the table matches the measured results."""

import pytest
import typer
from typer.testing import CliRunner

from tests.mutants import table
from tests.mutants.catalogue import MUTANTS
from tests.mutants.mutant import FORK, INVALID, mutant
from tests.simulator.scenario import outcomes, parse

FOUND = table.load()
BY_SEED = [name for name, found in FOUND.items() if found.seed is not None]
BY_SCENARIO = [name for name, found in FOUND.items() if found.seed is None]


def test_the_table_is_what_was_measured() -> None:
    assert list(FOUND) == list(MUTANTS)
    assert table.tabled(table.DOCUMENT.read_text()) == table.render(FOUND).strip()
    assert len(BY_SEED) >= 25


@pytest.mark.slow
@pytest.mark.parametrize("name", BY_SEED)
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    planted, seed = MUTANTS[name], FOUND[name].seed
    assert seed is not None
    assert planted.caught(seed) is None, "without the bug, too"
    planted.plant(monkeypatch)
    assert planted.caught(seed) == FOUND[name].checker
    assert FOUND[name].checker in planted.checkers


@pytest.mark.parametrize("name", BY_SCENARIO)
def test_a_scenario_catches_it(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    planted = MUTANTS[name]
    path = table.ROOT / "tests" / "scenarios" / f"{planted.witness}.txt"
    scenario = parse(path.read_text(), path.name)
    recorded = [block.outcome for block in scenario.paragraphs if block.outcome is not None]
    outcome = outcomes(scenario, lenient=True)
    assert next(outcome)[0] == recorded[0]  # create the island before planting the bug
    planted.plant(monkeypatch)
    assert any(now != before for (now, _), before in zip(outcome, recorded[1:], strict=True))


def test_the_name_of_an_unknown_mutant_is_wrong_usage() -> None:
    app = typer.Typer()
    app.command()(table.main)
    ran = CliRunner().invoke(app, ["no_such_mutant"])
    assert ran.exit_code == 2
    assert "there is no mutant no_such_mutant" in ran.output


def test_a_harmless_change_is_not_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Show that the table's detections are not caused by the harness or the plan overrides."""

    @mutant(*FORK, INVALID, coup=4.0)
    def harmless(patch: pytest.MonkeyPatch) -> None:
        """Nothing is wrong."""

    monkeypatch.setitem(MUTANTS, "harmless", harmless)
    monkeypatch.setattr(table, "LIMIT", 3)
    with pytest.raises(table.MeasurementError, match="not caught"):
        table.find("harmless")
