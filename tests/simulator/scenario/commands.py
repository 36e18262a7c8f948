"""Scenario commands, one per line.

The commands are the `Script` methods marked with `@command`. Their signatures define the arguments:
positional words, and `name=value` options.
"""

import shlex
from collections.abc import Callable
from dataclasses import replace
from inspect import BoundArguments

from paxos_ray.core.legislator import Legislator
from paxos_ray.machines.user_code.annotations import cached_signature
from tests.simulator.scenario import run_until
from tests.simulator.scenario.scripted_world import (
    SCENARIO_SETTINGS,
    ScriptedWorld,
    UnknownReference,
)
from tests.simulator.world.base import REPUBLIC, CitizenSettings, MakeLegislator
from tests.simulator.world.describe import describe_citizen, describe_log

Trace = Callable[[str], None]


class InvalidCommand(Exception):
    """A command is unknown or has invalid arguments."""


COMMANDS: dict[str, Callable[..., None]] = {}
"""Maps command names to methods, whose docstrings serve as usage text."""


def command[Method: Callable[..., None]](method: Method) -> Method:
    """Register a `Script` method as a command."""
    COMMANDS[method.__name__] = method
    return method


def _bound(method: Callable[..., None], script: Script, words: list[str]) -> BoundArguments:
    """Bind `words` to a command's parameters, or raise `InvalidCommand`."""
    accepted = cached_signature(method)
    parameters = accepted.parameters
    has_options = any(
        parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD)
        for parameter in parameters.values()
    )
    options = [word for word in words if has_options and "=" in word]
    plain = [word for word in words if word not in options]
    try:
        bound = accepted.bind(script, *plain, **dict(word.split("=", 1) for word in options))
    except TypeError as error:
        usage = " ".join((method.__doc__ or "").split())
        raise InvalidCommand(f"{error}. {usage}") from None
    for name, value in bound.arguments.items():
        if "int" not in str(parameters[name].annotation):
            continue
        if type(value) is dict:
            bound.arguments[name] = {option: _number(word) for option, word in value.items()}
        else:
            bound.arguments[name] = _number(value)
    return bound


def _number(word: str) -> int:
    try:
        return int(word)
    except ValueError:
        raise InvalidCommand(f"{word} is not an integer") from None


class Script:
    """Runs commands against its own `world`.

    A command that refers to something nonexistent changes nothing and raises `UnknownReference`. A
    `lenient` script skips the command instead.
    """

    def __init__(
        self, trace: Trace | None = None, lenient: bool = False, make: MakeLegislator = Legislator
    ) -> None:
        self.world = ScriptedWorld(SCENARIO_SETTINGS, make, trace)
        self.lenient = lenient

    def do(self, line: str) -> None:
        """Run one command. Blank lines and comments do nothing.

        Can raise `InvalidCommand`, `UnknownReference`, `Violation`, or any exception from a buggy
        core.
        """
        try:
            words = shlex.split(line, comments=True)
        except ValueError as error:
            raise InvalidCommand(str(error)) from None
        if not words:
            return
        if words[0] not in COMMANDS:
            raise InvalidCommand(f"there is no command {words[0]}, only {', '.join(COMMANDS)}")
        bound = _bound(COMMANDS[words[0]], self, words[1:])
        try:
            COMMANDS[words[0]](*bound.args, **bound.kwargs)
        except UnknownReference:
            if not self.lenient:
                raise

    # -- citizens ----------------------------------------------------------------------------

    @command
    def settings(self, **options: int) -> None:
        """`settings NAME=NUMBER …`: set the options of all citizens. Must come first."""
        if self.world.citizens:
            raise InvalidCommand("settings must come first")
        if unknown := options.keys() - CitizenSettings.__slots__:
            raise InvalidCommand(
                f"no setting {min(unknown)}; there is {', '.join(CitizenSettings.__slots__)}"
            )
        settings = replace(self.world.settings, **options)
        self.world = ScriptedWorld(settings, self.world.make, self.world.trace)

    @command
    def citizens(self, id: str, *more: str) -> None:
        """`citizens ID …`: found an island, add the others one by one, and let it settle."""
        run_until.grow(self.world, (id, *more))
        self.show(id)

    @command
    def anew(self) -> None:
        """`anew`: start over with a new island and the same settings."""
        self.world = ScriptedWorld(self.world.settings, self.world.make, self.world.trace)

    @command
    def found(self, id: str, *, seed: int | None = None, ahead: int | None = None) -> None:
        """`found ID [seed=N] [ahead=MS]`: start the first citizen."""
        self.world.found(id, seed, ahead)

    @command
    def join(
        self,
        id: str,
        *,
        cookie: str | None = None,
        republic: str = REPUBLIC,
        seed: int | None = None,
        ahead: int | None = None,
    ) -> None:
        """`join ID [cookie=TEXT] [republic=TEXT] [seed=N] [ahead=MS]`: start a citizen that waits
        to be added."""
        self.world.launch(id, cookie, seed, ahead, republic)

    @command
    def crash(self, id: str, *more: str) -> None:
        """`crash ID …`: kill citizens."""
        for name in (id, *more):
            self.world.stop(self.world.alive(name))

    @command
    def pause(self, id: str, *more: str) -> None:
        """`pause ID …`: exclude citizens from runs."""
        self.world.paused.update(self.world.alive(name).id for name in (id, *more))

    @command
    def resume(self, id: str, *more: str) -> None:
        """`resume ID …`: include paused citizens in runs again."""
        self.world.paused.difference_update(self.world.citizen(name).id for name in (id, *more))

    # -- time --------------------------------------------------------------------------------

    @command
    def wait(self, ms: int) -> None:
        """`wait MS`: let time pass. No citizen does anything."""
        self.world.clock.now += _duration(ms)

    @command
    def at(self, ms: int) -> None:
        """`at MS`: set the time, unless it is already later."""
        self.world.clock.now = max(self.world.clock.now, _duration(ms))

    @command
    def tick(self, id: str, *more: str) -> None:
        """`tick ID …`: fire these citizens' expired timers."""
        for name in (id, *more):
            self.world.tick(self.world.alive(name))

    # -- inputs ------------------------------------------------------------------------------

    @command
    def enqueue(self, id: str, body: str, *more: str) -> None:
        """`enqueue ID BODY …`: propose entries, one after the other."""
        for text in (body, *more):
            self.world.enqueue(self.world.alive(id), text.encode())

    @command
    def confirm(self, id: str) -> None:
        """`confirm ID`: start a read."""
        self.world.confirm(self.world.alive(id), self.world.global_log.acknowledged)

    @command
    def embark(self, id: str, newcomer: str, acclimated: str = "") -> None:
        """`embark ID NEWCOMER [acclimated]`: ask ID to add the newcomer."""
        if acclimated not in ("", "acclimated"):
            raise InvalidCommand(f"embark takes the word acclimated or none, not {acclimated}")
        self.world.embark(self.world.alive(id), self.world.citizen(newcomer), bool(acclimated))

    @command
    def emigrate(self, id: str, leaving: str) -> None:
        """`emigrate ID LEAVING`: ask ID to remove a citizen."""
        self.world.emigrate(self.world.alive(id), self.world.citizen(leaving))

    @command
    def hand_over(self, id: str, successor: str) -> None:
        """`hand_over ID SUCCESSOR`: hint to the leader ID that SUCCESSOR should lead."""
        self.world.hand_over(self.world.alive(id), self.world.citizen(successor))

    @command
    def hint(self, id: str, dead: str) -> None:
        """`hint ID DEAD`: report to ID that DEAD is dead."""
        self.world.hint(self.world.alive(id), self.world.citizen(dead).id)

    # -- messages ----------------------------------------------------------------------------

    @command
    def deliver(self, pulse: str, id: str, *more: str) -> None:
        """`deliver PULSE ID …`: deliver the requests for these citizens."""
        for name in (id, *more):
            self.world.deliver(self.world.flight(pulse), name)

    @command
    def answer(self, pulse: str, *replies: str) -> None:
        """`answer PULSE [REPLY …]`: pass these replies, or all, to the sender."""
        flight = self.world.flight(pulse)
        if self.lenient and replies:
            self.world.answer(flight, [reply for reply in replies if reply in flight.replies])
        else:
            self.world.answer(flight, replies or None)

    @command
    def lose(self, pulse: str) -> None:
        """`lose PULSE`: tell the sender that all replies are lost."""
        self.world.answer(self.world.flight(pulse), ())

    @command
    def drop(self, pulse: str, *more: str) -> None:
        """`drop PULSE …`: keep runs from delivering these pulses. The sender gets no results."""
        for name in (pulse, *more):
            self.world.withhold(self.world.flight(name))

    @command
    def carry(self, pulse: str, *ids: str) -> None:
        """`carry PULSE [ID …]`: deliver the requests to these citizens (default: all), and the
        replies to the sender.
        """
        self.world.carry(self.world.flight(pulse), ids or None)

    # -- snapshots ---------------------------------------------------------------------------

    @command
    def snapshot(self, id: str) -> None:
        """`snapshot ID`: take an application snapshot, named s1, s2, and so on."""
        self.world.detail(f"{id} makes the snapshot {self.world.snapshot(self.world.alive(id))}")

    @command
    def restore(self, id: str, snapshot: str) -> None:
        """`restore ID SNAPSHOT`: load that snapshot."""
        if not self.world.restore(self.world.alive(id), snapshot):
            self.world.report(f"the log of {id} does not continue from {snapshot}")

    @command
    def load(self, id: str, donor: str) -> None:
        """`load ID DONOR`: take a snapshot of the donor's application and load it."""
        if not run_until.load(self.world, id, donor):
            self.world.report(f"the log of {id} does not continue from the state of {donor}")

    @command
    def idle(self, id: str, *more: str) -> None:
        """`idle ID …`: do not load snapshots automatically in runs."""
        self.world.idle.update((id, *more))

    # -- the network -------------------------------------------------------------------------

    @command
    def cut(self, *words: str) -> None:
        """`cut ID … | ID …`: block all messages between the two sides; with `->`, only those from
        left to right."""
        at = next((n for n, word in enumerate(words) if word in ("|", "->")), 0)
        left, right = words[:at], words[at + 1 :]
        if not left or not right:
            raise InvalidCommand("cut takes ids on both sides of | or ->")
        for id in (*left, *right):
            self.world.citizen(id)
        self.world.cut.update((one, other) for one in left for other in right)
        if words[at] == "|":
            self.world.cut.update((other, one) for one in left for other in right)

    @command
    def heal(self) -> None:
        """`heal`: undo all cuts."""
        self.world.cut.clear()

    # -- runs --------------------------------------------------------------------------------

    @command
    def run(self, ms: str, *words: str) -> None:
        """`run MS [only ID …]`, or `run until ID leads` (or `stands`, `writes`): let citizens
        run."""
        if ms == "until":
            self._run_until(*words)
        elif words and (words[0] != "only" or len(words) < 2):
            raise InvalidCommand("only is followed by ids: run MS only ID …")
        else:
            run_until.run(self.world, _duration(_number(ms)), only=words[1:] or None)

    def _run_until(self, id: str = "", condition: str = "", *_: str) -> None:
        if condition not in run_until.CONDITIONS:
            raise InvalidCommand(f"run until ID leads, stands or writes, not {condition}")
        self.world.alive(id)
        ms = run_until.PATIENCE * self.world.settings.timeout
        if not run_until.run(
            self.world, ms, until=lambda world: run_until.CONDITIONS[condition](world, id)
        ):
            self.world.report(f"not within {ms} ms")

    @command
    def settle(self) -> None:
        """`settle`: run until nothing changes anymore."""
        run_until.settle(self.world)

    # -- output ------------------------------------------------------------------------------

    @command
    def show(self, *ids: str) -> None:
        """`show [ID …]`: describe these citizens, or all live citizens."""
        for id in ids or [citizen.id for citizen in self.world.living()]:
            self.world.report(describe_citizen(self.world.citizen(id)))

    @command
    def log(self, id: str) -> None:
        """`log ID`: describe a citizen's log."""
        for line in describe_log(self.world.citizen(id)):
            self.world.report(line)


def _duration(ms: int) -> int:
    if ms < 0:
        raise InvalidCommand(f"a time cannot be negative: {ms}")
    return ms
