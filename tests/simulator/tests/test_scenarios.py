"""All scenarios have the output that their files contain. `pytest --rewrite` renews the files."""

import re
from difflib import unified_diff
from pathlib import Path

import pytest

from paxos_ray.core.legislator import Legislator
from tests.scenarios.bugs import BUGS
from tests.simulator.scenario import (
    ScenarioError,
    compose,
    outcomes,
    parse,
    perform,
    play,
    render,
)
from tests.simulator.scenario.commands import COMMANDS

ROOT = Path(__file__).resolve().parents[3]
LANGUAGE = (ROOT / "tests" / "scenarios" / "README.md").read_text()
SCENARIOS = sorted((ROOT / "tests" / "scenarios").glob("*.txt"))
GUARDED = [(path, name) for path in SCENARIOS for name in parse(path.read_text(), path.name).guards]


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario(path: Path, request: pytest.FixtureRequest) -> None:
    text = path.read_text()
    scenario = parse(text, path.name)
    performance = perform(scenario)
    renewed = render(scenario, performance)
    if request.config.getoption("--rewrite"):
        path.write_text(renewed)
    else:
        diff = unified_diff(text.splitlines(), renewed.splitlines(), path.name, "now", lineterm="")
        assert renewed == text, "\n".join(diff)
    assert performance.violation is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "name"), GUARDED, ids=[f"{path.stem}: {name}" for path, name in GUARDED]
)
def test_a_scenario_shows_the_bug_that_it_guards_against(
    path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The bug is planted after the island was founded: with some bugs, that would fail."""
    bug, scenario = BUGS[name], parse(path.read_text(), path.name)
    recorded = [block.outcome for block in scenario.paragraphs if block.outcome is not None]
    actual = outcomes(scenario, lenient=True)
    if bug.early:
        bug.plant(monkeypatch)
    assert next(actual)[0] == recorded[0]
    if not bug.early:
        bug.plant(monkeypatch)
    assert any(now != before for (now, _), before in zip(actual, recorded[1:], strict=True))


def test_every_bug_is_guarded_against() -> None:
    assert sorted({name for _, name in GUARDED}) == sorted(BUGS)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "story:1: the first paragraph must say what the scenario is for"),
        ("found a\n----\n", "story:1: the first paragraph must say what the scenario is for"),
        ("why\n", "story:1: there is no command"),
        ("why\n\n----\nx\n", "story:3: no command above ----"),
        ("why\n\nfound a\n----\na leads\n----\n", "story:6: a second ---- in one block"),
    ],
)
def test_a_malformed_file_is_rejected_with_its_line(text: str, message: str) -> None:
    with pytest.raises(ScenarioError) as raised:
        parse(text, "story")
    assert str(raised.value).startswith(message)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("conjure a", "there is no command conjure"),
        ("found", "missing a required argument: 'id'. `found ID"),
        ("found b c", "too many positional arguments. `found ID"),
        (
            "found a color=red",
            "argument 'color'. `found ID [seed=N] [ahead=MS]`",
        ),
        ("join b seed=red", "red is not an integer"),
        ("settings ping=5", "settings must come first"),
        ('enqueue a "x', "No closing quotation"),
        ("tick z", "there is no citizen z"),
        ("join a", "a is alive"),
        ("found b", "b cannot found the island"),
        ("deliver a9 b", "there is no pulse a9"),
        ("restore a s1", "there is no snapshot s1"),
        ("embark a b now", "embark takes the word acclimated or none"),
        ("cut a b", "on both sides"),
        ("run until a dances", "stands or writes, not dances"),
        ("run 5 with b", "run MS only ID"),
        ("wait -5", "a time cannot be negative: -5"),
        ("resume z", "there is no citizen z"),
        ("cut a | z", "there is no citizen z"),
        ("hint a z", "there is no citizen z"),
        ("run 5 only a z", "there is no citizen z"),
        ("anew now", "too many positional arguments"),
    ],
)
def test_an_invalid_step_is_rejected_with_its_line(line: str, message: str) -> None:
    scenario = parse(f"why\n\nfound a\n{line}\n----\n", "story")
    with pytest.raises(ScenarioError) as raised:
        perform(scenario)
    assert str(raised.value).startswith("story:4: ")
    assert message in str(raised.value)


def test_invalid_settings_are_rejected_with_the_line() -> None:
    with pytest.raises(ScenarioError, match="story:4: ping must be a whole number of at least 1"):
        perform(parse("why\n\nsettings ping=0\nfound a\n----\n", "story"))
    with pytest.raises(ScenarioError, match="story:3: no setting pong; there is parliament_size"):
        perform(parse("why\n\nsettings pong=5\nfound a\n----\n", "story"))


def test_a_lenient_script_skips_commands_that_refer_to_nothing() -> None:
    commands = ["found a", "tick z", "deliver a9 b", "restore a s1", "embark a z", "enqueue a x"]
    assert play(commands).violation is None
    with pytest.raises(ScenarioError, match="commands:2: there is no citizen z"):
        play(commands, lenient=False)
    with pytest.raises(ScenarioError, match="there is no command conjure"):
        play([*commands, "conjure"])


def test_a_violation_is_named_and_stops_the_scenario(monkeypatch: pytest.MonkeyPatch) -> None:
    BUGS["a promise not checked"].plant(monkeypatch)
    commands = "citizens a b c\nhint b a\nenqueue a x\ndeliver a1 b\nshow\n----"
    scenario = parse(f"why\n\n{commands}\n\nshow\n----\n")
    performance = perform(scenario)
    last = "VIOLATED promises are kept: b has accepted entries at (6,a) and promised (7,b)"
    assert performance.outcomes[0][-1] == last
    assert performance.outcomes[1] == ["(not reached)"]
    assert performance.violation is not None
    assert performance.violation.name == "promises are kept"
    assert render(scenario, performance).endswith(f"{last}\n\nshow\n----\n(not reached)\n")


def test_an_exception_of_the_core_is_an_outcome() -> None:
    def broken(id: str, **limits: int) -> Legislator:
        raise AssertionError("no citizen\nis made")

    performance = perform(parse("why\n\nfound a\n----\n"), make=broken)
    name = "AssertionError in the core or the simulation"
    assert performance.outcomes == [[f"VIOLATED {name}: no citizen"]]
    assert play(["found a"], make=broken).violation is not None


def test_composed_of_bare_commands() -> None:
    text = compose("A story.", ["found a", "tick z", "enqueue a x"])
    assert text.startswith(
        "A story.\n\nfound a\ntick z\nenqueue a x\n----\na commits [1/0: a |  | ]"
    )
    assert render(parse(text)) == text


def test_the_documentation_of_the_language_has_every_command() -> None:
    named = set(re.findall(r"`(\w+)", LANGUAGE))
    assert [command for command in COMMANDS if command not in named] == []


def test_the_example_in_the_documentation_is_true() -> None:
    lines = LANGUAGE.partition("## File format")[2].splitlines()
    first = next(at for at, line in enumerate(lines) if line.startswith("    "))
    last = next(at for at in range(first, len(lines)) if lines[at][:4].strip())
    text = "\n".join(line[4:] for line in lines[first:last]).strip() + "\n"
    scenario = parse(text)
    assert len(scenario.paragraphs) == 4
    assert render(scenario, perform(scenario)) == text
