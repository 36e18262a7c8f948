"""The fault schedule: the order, victims and duration of the faults.

The schedule depends only on the seed and the kinds of fault, not on the island. It cannot know
which citizen will be the leader, so it describes a victim by its role (`leader`, `voter`, …) and a
random number. A round starts once the island has recovered from the previous one.
"""

from collections.abc import Iterator, Sequence
from itertools import count
from random import Random
from typing import NamedTuple

from paxos_ray.core.errors import InvalidArgument

KINDS = ("kill", "freeze", "partition", "oneway", "coordinator", "node", "rpc", "scale")
"""The kinds of fault that hit an island and its cluster, in display order."""

HOST_KINDS = ("host-kill", "host-freeze", "host-scale")
"""The kinds of fault that hit durable actor hosts."""

ALL_KINDS = (*KINDS, "slow", *HOST_KINDS)
"""All kinds of fault. `KINDS` never grows, so that programs' seeds keep the same faults."""

LASTING = ("rpc",)
"""The kinds that last for the whole run and are not part of any round."""

TOGETHER = 0.25
"""The fraction of rounds with two simultaneous faults."""

_PARTS = {
    "kill": ("leader", "leader", "voter", "any"),
    "freeze": ("leader", "leader", "voter", "any"),
    "slow": ("leader", "leader", "voter"),
    "partition": ("leader", "leader", "voter", "coordinator"),
    "oneway": ("leader", "leader", "voter", "coordinator"),
    "node": ("leader", "voter", "coordinator"),
    "coordinator": ("coordinator", "coordinator", "deputy"),
    "scale": ("up", "down"),
    "host-kill": ("any",),
    "host-freeze": ("any",),
    "host-scale": ("up", "down"),
}
# The shortest duration is less than a client waits before calling another citizen. The longest is
# more than an island waits before replacing an unresponsive citizen (5 s), and more than Ray waits
# before declaring a node dead when configured to do so early (4 s).
_LASTS_S = (0.3, 1.0, 2.0, 4.0, 7.0)
_SLOW_EXTRA_S = 5.0  # added for a slow citizen, to give the island time to react


class Strike(NamedTuple):
    """One scheduled fault.

    Attributes:
        kind: The kind of fault.
        part: The part of the island that it hits.
        draw: A random number from 0 to 1 that determines all other choices.
        majority: Whether it hits more than half of the voters.
    """

    kind: str
    part: str
    draw: float
    majority: bool = False

    def __str__(self) -> str:
        return f"{self.kind} {'majority' if self.majority else self.part}"

    def pick(self, among: int) -> int:
        """Return an index below `among`, chosen by `draw`."""
        return min(among - 1, int(self.draw * among))


class Round(NamedTuple):
    """A set of faults that start together.

    They start after `calm_s` fault-free seconds and are undone `lasts_s` seconds later.
    """

    number: int
    calm_s: float
    lasts_s: float
    strikes: tuple[Strike, ...]

    def __str__(self) -> str:
        description = " and ".join(map(str, self.strikes))
        return f"{self.number}: {description}, for {self.lasts_s:g} s, after {self.calm_s:.1f} s"


def check_kinds(kinds: Sequence[str]) -> None:
    """Raise `InvalidArgument` if `kinds` is empty or contains an unknown kind."""
    unknown = [kind for kind in kinds if kind not in ALL_KINDS]
    if unknown or not kinds:
        description = (
            f"unknown faults: {', '.join(unknown)}" if unknown else "no faults were specified"
        )
        raise InvalidArgument(f"{description}; the known ones are {', '.join(ALL_KINDS)}")


def rounds(seed: int, kinds: Sequence[str], majority: bool = False) -> Iterator[Round]:
    """Yield an endless sequence of rounds.

    The schedule cycles through all kinds, reshuffling on each pass, and does the same for the parts
    that each kind can hit. A host fault is added to every other round without otherwise changing
    it. If there are no other kinds, host faults get their own rounds.

    Args:
        seed: The random seed.
        kinds: The kinds of fault to schedule.
        majority: Make every other freeze or partition hit a majority. A majority is never killed,
            because an island cannot survive that.

    Raises:
        InvalidArgument: `kinds` is empty or contains an unknown kind.
    """
    check_kinds(kinds)
    order = [kind for kind in ALL_KINDS if kind in kinds and kind not in (*LASTING, *HOST_KINDS)]
    of_hosts = [kind for kind in HOST_KINDS if kind in kinds]
    random = Random(f"hosts {seed}")
    deck = _shuffled(of_hosts, random)
    parts = {kind: _shuffled(_PARTS[kind], random) for kind in of_hosts}
    for planned in _rounds(seed, order or of_hosts, majority):
        added = (
            [_strike(next(deck), parts, random)]
            if order and of_hosts and planned.number % 2
            else []
        )
        yield planned._replace(strikes=(*planned.strikes, *added))


def _rounds(seed: int, order: Sequence[str], majority: bool) -> Iterator[Round]:
    random = Random(f"chaos {seed}")
    if not order:
        return
    deck = _shuffled(order, random)
    parts = {kind: _shuffled(_PARTS[kind], random) for kind in order}
    hits_majority = random.random() < 0.5
    for number in count(1):
        strikes = [_strike(next(deck), parts, random)]
        if len(order) > 1 and random.random() < TOGETHER:
            second = random.choice([kind for kind in order if kind != strikes[0].kind])
            strikes.append(_strike(second, parts, random))
        if majority and strikes[0].kind in ("freeze", "partition"):
            hits_majority = not hits_majority
            if hits_majority:
                strikes = [strikes[0]._replace(majority=True)]
        calm_s = round(random.uniform(0.5, 2.0), 1)
        lasts_s = random.choice(_LASTS_S)
        if any(strike.kind == "slow" for strike in strikes):
            lasts_s += _SLOW_EXTRA_S
        yield Round(number, calm_s, lasts_s, tuple(strikes))


def _strike(kind: str, parts: dict[str, Iterator[str]], random: Random) -> Strike:
    return Strike(kind, next(parts[kind]), round(random.random(), 6))


def _shuffled(values: Sequence[str], random: Random) -> Iterator[str]:
    """Cycle through the values forever, reshuffling on each pass."""
    while True:
        pile = list(values)
        random.shuffle(pile)
        yield from pile
