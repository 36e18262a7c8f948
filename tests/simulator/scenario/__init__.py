"""Scenarios: text files with commands and their expected output.

A file consists of paragraphs separated by blank lines. A paragraph that contains the line `----` is
a block, with commands above the line and their output below it. All other paragraphs are prose, and
the first states the scenario's purpose. A prose line that starts with `guards against:` names bugs
that must change the output when planted in the core. The commands are the methods of `Script`.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.core.legislator import Legislator
from tests.simulator.scenario.commands import InvalidCommand, Script
from tests.simulator.scenario.scripted_world import UnknownReference
from tests.simulator.world.base import MakeLegislator
from tests.simulator.world.monitor import Violation

RULE = "----"
GUARDS = "guards against:"
NO_OUTPUT = "(nothing)"
NOT_REACHED = "(not reached)"


class ScenarioError(Exception):
    """A scenario is malformed or refers to something that does not exist.

    The message includes the file and line.
    """

    def __init__(self, path: str, line: int, what: str) -> None:
        super().__init__(f"{path}:{line}: {what}")
        self.path = path
        self.line = line


@dataclass(slots=True)
class Paragraph:
    """A paragraph that starts at line number `line`.

    `outcome` is the output of a block's commands, or None for prose.
    """

    line: int
    lines: list[str]
    outcome: list[str] | None = None


@dataclass(slots=True)
class Scenario:
    """A parsed scenario.

    `path` is used in error messages. `guards` names the bugs that must change the output.
    """

    path: str
    paragraphs: list[Paragraph]
    guards: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Performance:
    """A scenario's result: each block's output, and the violated invariant, if any.

    An exception in the core counts as a violation.
    """

    outcomes: list[list[str]]
    violation: Violation | None = None


def parse(text: str, path: str = "scenario") -> Scenario:
    """Parse a scenario. Raises `ScenarioError` if it is malformed."""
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
    """Return a scenario's text, using the output from `performance` if given."""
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
    """Run a scenario, stopping at the first violation.

    A command that refers to something nonexistent raises `ScenarioError`, or is skipped if
    `lenient` is true. An unknown command always raises.
    """
    performance = Performance([])
    for outcome, violation in outcomes(scenario, lenient, make):
        performance.outcomes.append(outcome)
        performance.violation = violation
    return performance


def outcomes(
    scenario: Scenario, lenient: bool = False, make: MakeLegislator = Legislator
) -> Iterator[tuple[list[str], Violation | None]]:
    """Run a scenario, yielding each block's output and the violation so far.

    See `perform`.
    """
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
    """Return the text of a single-block scenario with these commands and their output."""
    block = Paragraph(0, [*commands], [])
    scenario = Scenario("scenario", [Paragraph(0, why.splitlines()), block])
    return render(scenario, perform(scenario, lenient=True, make=make))


def failure_of(script: Script, line: str) -> Violation | None:
    """Run one command and return the violation, if any.

    An exception in the core counts as a violation. `InvalidCommand` and `UnknownReference`
    propagate from `Script.do`.
    """
    try:
        script.do(line)
    except InvalidCommand, UnknownReference:
        raise
    except InvalidArgument as error:
        raise InvalidCommand(str(error)) from None
    except Violation as violation:
        return violation
    except Exception as error:  # noqa: BLE001 - any exception from a broken core is an outcome
        detail = str(error).splitlines()[0] if str(error) else ""
        return Violation(f"{type(error).__name__} in the core or the simulation", detail)
    return None


def _step(script: Script, path: str, number: int, line: str) -> Violation | None:
    try:
        return failure_of(script, line)
    except (InvalidCommand, UnknownReference) as error:
        raise ScenarioError(path, number, str(error)) from None
