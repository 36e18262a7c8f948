"""Draws the jobs of `drawn_families`. Each job is one run, and has an actor of its own."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Literal, get_args

HOUR_S = 3_600
DAY_S = 24 * HOUR_S
GROUPS = ("orders", "payments")
TENANTS = ("acme", "bolt")
SIGNAL = "go"

Handler = Literal["none", "plain", "workflow"]
Start = Literal["call", "start", "start with id", "in a step"]
Reaction = Literal["raise", "fall back", "undo"]
Pause = int | Literal["go"]
"""Seconds of sleep, or the name of a signal."""


@dataclass(eq=False)
class Job:
    """A job quotes a price, waits for its children, charges the price, and ships."""

    name: str
    group: str
    tenant: str
    is_pinned: bool
    by_reference: bool  # whether its result is a `Stored`
    failures: dict[str, int]  # how many of the first calls of each kind of work fail
    pauses: tuple[Pause, Pause]  # before it waits for its children, and before it ships

    handler: Handler
    handler_sleep_s: int
    handler_retries: int
    handler_retries_in_step: bool  # if it is a workflow
    handler_deletes: bool  # when its retries are used up

    start: Start  # how its parent starts it
    attempts: int  # of the parent's step that waits for it
    reaction: Reaction  # of its parent to its error
    patience_s: int | None  # after this time, its parent gives it up and undoes it

    parent: Job | None = field(repr=False)
    children: list[Job] = field(default_factory=list, repr=False)

    @property
    def method(self) -> str:
        """The name of its workflow in `family_program`."""
        return f"{'pinned' if self.is_pinned else 'unpinned'}_{self.handler}"

    def tree(self) -> Iterator[Job]:
        """This job and its descendants, each parent before its children."""
        yield self
        for child in self.children:
            yield from child.tree()

    def lineage(self) -> list[Job]:
        """This job and its ancestors, the nearest first."""
        return [self, *self.parent.lineage()] if self.parent else [self]


def draw_job(random: Random, name: str, parent: Job | None = None) -> Job:
    """A job with up to two generations below it. The children of `a` are `a.0` and `a.1`."""
    choice = random.choice
    depth = len(parent.lineage()) if parent else 0
    pauses = 0, 0, 0, 60, 2 * DAY_S, SIGNAL
    job = Job(
        name=name,
        group=random.choices(GROUPS, (2, 1))[0],
        tenant=parent.tenant if parent else random.choices(TENANTS, (2, 1))[0],
        is_pinned=random.random() < 0.6,
        by_reference=random.random() < 0.2,
        failures={
            "charge": choice((0, 0, 1, 1, 2, 4)),
            "ship": choice((0, 0, 0, 1)),
            "confirm": choice((0, 1)),
            "handle": choice((0, 1)),
        },
        pauses=(choice(pauses), choice(pauses)),
        handler=choice(get_args(Handler)),
        handler_sleep_s=choice((0, 60, DAY_S)),
        handler_retries=choice((0, 1, 1, 2)),
        handler_retries_in_step=random.random() < 0.3,
        handler_deletes=random.random() < 0.2,
        start=choice(get_args(Start)),
        attempts=choice((1, 1, 3)),
        reaction=random.choices(get_args(Reaction), (3, 3, 1))[0],
        patience_s=choice((45, HOUR_S)) if random.random() < 0.15 else None,
        parent=parent,
    )
    count = choice(((1, 1, 2), (0, 1), (0,))[depth])
    job.children = [draw_job(random, f"{name}.{number}", job) for number in range(count)]
    return job
