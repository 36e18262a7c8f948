"""Scenarios: text files with commands and their expected output.

A file consists of paragraphs separated by blank lines. A paragraph with a line `----` is a block:
commands above the line, their output below it. All others are prose; the first one says what the
scenario is for. A line of prose that begins with `guards against:` names bugs which, if they are
planted in the core, must change the output. The methods of `Script` are the commands.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.core.legislator import Legislator
from paxos_ray.simulation.scenario.commands import InvalidCommand, Script
from paxos_ray.simulation.scenario.scripted_world import UnknownReference
from paxos_ray.simulation.world.base import MakeLegislator
from paxos_ray.simulation.world.monitor import Violation

RULE = "----"
GUARDS = "guards against:"
NO_OUTPUT = "(nothing)"
NOT_REACHED = "(not reached)"


class ScenarioError(Exception):
    """A scenario is malformed, or refers to something that does not exist. The message names the
    file and the line."""

    def __init__(self, path: str, line: int, what: str) -> None:
        super().__init__(f"{path}:{line}: {what}")
        self.path = path
        self.line = line


@dataclass(slots=True)
class Paragraph:
    """A paragraph, whose first line has the number `line`. `outcome` is the output of a block's
    commands; for prose it is None."""

    line: int
    lines: list[str]
    outcome: list[str] | None = None


@dataclass(slots=True)
class Scenario:
    """A scenario. `path` is used in error messages; `guards` names the bugs that must change the
    output."""

    path: str
    paragraphs: list[Paragraph]
    guards: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Performance:
    """The result of a scenario: the output of each block, and the violated invariant or None. An
    exception in the core counts as a violation."""

    outcomes: list[list[str]]
    violation: Violation | None = None


def parse(text: str, path: str = "scenario") -> Scenario:
    """Read a scenario from its text. Raises `ScenarioError`."""
    scenario = Scenario(path, [])
    lines: list[str] = []
    for number, line in enumerate([*text.splitlines(), ""], 1):
        if line.strip():
            lines.append(line.rstrip())
        elif lines:
            scenario.paragraphs.append(_paragraph(path, number - len(lines), lines))
            lines = []
    if not scenario.paragraphs or scenario.paragraphs[0].outcome is not None:
        raise ScenarioError(path, 1, "the first paragraph must say what the scenario is for")
    if all(paragraph.outcome is None for paragraph in scenario.paragraphs):
        raise ScenarioError(path, 1, f"there is no command: no paragraph has a line {RULE}")
    scenario.guards = [
        name.strip()
        for paragraph in scenario.paragraphs
        if paragraph.outcome is None
        for line in paragraph.lines
        if line.startswith(GUARDS)
        for name in line.removeprefix(GUARDS).split(",")
    ]
    return scenario


def _paragraph(path: str, first: int, lines: list[str]) -> Paragraph:
    if RULE not in lines:
        return Paragraph(first, lines)
    at = lines.index(RULE)
    if at == 0:
        raise ScenarioError(path, first, f"no command above {RULE}")
    if RULE in lines[at + 1 :]:
        second_rule = first + at + 1 + lines[at + 1 :].index(RULE)
        raise ScenarioError(
            path, second_rule, f"a second {RULE} in one block: a blank line is missing"
        )
    return Paragraph(first, lines[:at], lines[at + 1 :])


def render(scenario: Scenario, performance: Performance | None = None) -> str:
    """The text of a scenario, with the output of `performance` if that is given."""
    outcomes = iter(performance.outcomes) if performance is not None else None
    texts = []
    for paragraph in scenario.paragraphs:
        lines = list(paragraph.lines)
        if paragraph.outcome is not None:
            outcome = paragraph.outcome if outcomes is None else next(outcomes)
            lines += [RULE, *outcome]
        texts.append("\n".join(lines))
    return "\n\n".join(texts) + "\n"


def perform(
    scenario: Scenario, lenient: bool = False, make: MakeLegislator = Legislator
) -> Performance:
    """Run a scenario, up to the first violation.

    A command that refers to something that does not exist is skipped if `lenient`; otherwise it
    raises `ScenarioError`. An unknown command always does.
    """
    performance = Performance([])
    for outcome, violation in outcomes(scenario, lenient, make):
        performance.outcomes.append(outcome)
        performance.violation = violation
    return performance


def outcomes(
    scenario: Scenario, lenient: bool = False, make: MakeLegislator = Legislator
) -> Iterator[tuple[list[str], Violation | None]]:
    """Run a scenario block by block. Yields the output of each, and the violation so far; see
    `perform`."""
    output: list[str] = []
    violation: Violation | None = None
    script = Script(output.append, lenient, make)
    for paragraph in scenario.paragraphs:
        if paragraph.outcome is None:
            continue
        if violation is not None:
            yield [NOT_REACHED], violation
            continue
        for number, line in enumerate(paragraph.lines, paragraph.line):
            violation = _step(script, scenario.path, number, line)
            if violation is not None:
                output.append(f"VIOLATED {violation}")
                break
        yield list(output) or [NO_OUTPUT], violation
        output.clear()


def play(
    commands: Iterable[str], lenient: bool = True, make: MakeLegislator = Legislator
) -> Performance:
    """Run commands without output, to see whether they violate an invariant."""
    script = Script(None, lenient, make)
    steps = (_step(script, "commands", number, line) for number, line in enumerate(commands, 1))
    return Performance([], next(filter(None, steps), None))


def compose(why: str, commands: Iterable[str], make: MakeLegislator = Legislator) -> str:
    """The text of a scenario that consists of one block of commands, with their output."""
    block = Paragraph(0, [*commands], [])
    scenario = Scenario("scenario", [Paragraph(0, why.splitlines()), block])
    return render(scenario, perform(scenario, lenient=True, make=make))


def failure_of(script: Script, line: str) -> Violation | None:
    """Run one command, and return the violation or None. An exception in the core counts as a
    violation.

    Raises `InvalidCommand` and `UnknownReference` as `Script.do` does.
    """
    try:
        script.do(line)
    except (InvalidCommand, UnknownReference):
        raise
    except InvalidArgument as error:
        raise InvalidCommand(str(error)) from None
    except Violation as violation:
        return violation
    except Exception as error:  # noqa: BLE001 - any exception of a broken core is an outcome
        detail = str(error).splitlines()[0] if str(error) else ""
        return Violation(f"{type(error).__name__} in the core or the simulation", detail)
    return None


def _step(script: Script, path: str, number: int, line: str) -> Violation | None:
    try:
        return failure_of(script, line)
    except (InvalidCommand, UnknownReference) as error:
        raise ScenarioError(path, number, str(error)) from None
