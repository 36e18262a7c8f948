"""Hypothesis strategies for programs, and the search that runs them.

No program contains an inherent case. It reads nothing that could change its course, passes the same
arguments in every attempt (except in `Refill`), and makes no call that the guide lists as having no
key. No handler swallows the transient error.
"""

import warnings
from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st

from tests.durable.reruns.oracle import check
from tests.durable.reruns.programs import (
    Abandon,
    Awaited,
    Body,
    Call,
    Child,
    Compensated,
    Counted,
    Detached,
    Gather,
    Gauged,
    Offer,
    Refill,
    Reserve,
    Send,
    Start,
    Statement,
    Step,
    Threads,
    Undone,
    Withdraw,
    Write,
)
from tests.durable.reruns.stages import MAX_DEPTH, Stage

MAX_STATEMENTS = 7

# Few different arguments, so that a program often makes equal calls.
ADDITIONS = [
    Write("account", "deposit", (1,)),
    Write("counter", "increment", (1,)),
    Write("total", "increment", (1,)),
    Write("list", "append", ("a",)),
    Write("map", "increment", ("k", 1)),
    Write("queue", "offer", ("a",)),
]
WRITES = [
    *ADDITIONS,
    Write("account", "deposit", (2,)),
    Write("total", "increment.send", (1,)),
    Write("counter", "set", (5,)),
    Write("list", "append", ("b",)),
    Write("list", "clear"),
    Write("map", "put", ("k", 5)),
    Write("map", "put", ("k", 7)),
    Write("map", "delete", ("k",)),
    Write("queue", "put_many", (("a", "b"),)),
    Write("queue", "clear"),
]

_LEAVES = {
    Threads: st.sampled_from(ADDITIONS).map(Threads),
    Awaited: st.sampled_from(ADDITIONS).map(Awaited),
    Withdraw: st.sampled_from([1, 2]).map(Withdraw),
    Offer: st.builds(Offer, st.sampled_from([1, 2]), st.sampled_from(["resize", "clear"])),
    Refill: st.just(Refill()),
    Abandon: st.sampled_from(["cancel", "timeout"]).map(Abandon),
    Reserve: st.just(Reserve()),
}
_ACTORS = Call, Send, Child, Start
_TRY_BLOCKS = Compensated, Counted, Gauged
_IN_CODE = Write, Threads, Awaited, Withdraw, Offer, Refill, *_TRY_BLOCKS, *_ACTORS
_IN_WORKFLOWS = Step, Detached, Write, Undone, Gather, *_ACTORS
_IN_OWN_WORKFLOW = Abandon, Reserve, *_IN_WORKFLOWS

THEMES: dict[str, Collection[type]] = {
    "methods": {Call, Send, Write},
    "method-patterns": {Call, Send, Threads, Awaited, Withdraw, Offer, Refill},
    "method-handlers": {Call, Send, Write, *_TRY_BLOCKS},
    "steps": {Start, Step, Write, Child, Gather},
    "step-threads": {Start, Step, Threads, Awaited},
    "step-refusals": {Start, Step, Withdraw, Offer},
    "step-refills": {Start, Step, Refill},
    "step-handlers": {Start, Step, Write, *_TRY_BLOCKS},
    "undos": {Start, Write, Abandon, Undone},
    "rewinds": {Start, Write, Reserve, Undone},
    "detached": {Start, Detached, Write, Threads, Withdraw, Refill, *_TRY_BLOCKS},
    "mixed": {*_IN_CODE, *_IN_OWN_WORKFLOW} - {Detached},  # whose processes start slowly on Ray
}
"""The statements that a search may use. With few of them, even a small sample combines them."""


class Sample(NamedTuple):
    theme: str
    seed: int
    size: int


class _Builder:
    def __init__(self, draw: st.DrawFn, theme: Collection[type]) -> None:
        self._draw = draw
        self._theme = theme
        self._space = MAX_STATEMENTS
        # Writes interact only if they have the same target.
        target = draw(st.sampled_from([write.target for write in ADDITIONS]))
        writes = st.sampled_from([write for write in WRITES if write.target == target])
        self._leaves = {Write: writes, **_LEAVES}

    def program(self) -> Statement:
        kind = self._choose([Start, Call, Send])
        if kind is Send:
            return Send(self._body(_IN_CODE, 0))
        body = self._body(_IN_CODE if kind is Call else _IN_OWN_WORKFLOW, 0)
        return kind(body, self._draw(st.booleans()))

    def _choose(self, kinds: Collection[type]) -> type:
        return self._draw(st.sampled_from([kind for kind in kinds if kind in self._theme]))

    def _body(self, kinds: Collection[type], depth: int) -> Body:
        body = [self._statement(kinds, depth)]
        while self._space > 0 and len(body) < 3 and self._draw(st.booleans()):
            body.append(self._statement(kinds, depth))
        return tuple(body)

    def _statement(self, kinds: Collection[type], depth: int) -> Statement:
        self._space -= 1
        choices = [kind for kind in kinds if kind in self._leaves or kind in (Step, Detached)]
        if self._space > 0:  # the simple statements appear twice, or programs would only nest
            choices += [kind for kind in kinds if depth < MAX_DEPTH or kind not in _ACTORS]
        kind = self._choose(choices)
        if kind in self._leaves:
            return self._draw(self._leaves[kind])
        is_workflow = kind in (Child, Start, Undone, Gather)
        return kind(
            self._body(_IN_WORKFLOWS if is_workflow else _IN_CODE, depth + (kind in _ACTORS))
        )


@st.composite
def programs(draw: st.DrawFn, theme: Collection[type]) -> Statement:
    return _Builder(draw, theme).program()


def search(stage: Stage, sample: Sample, *, shrinks: bool = True) -> Counter[str]:
    """Check a sample of programs, and return how many programs and trials ran."""
    counts: Counter[str] = Counter()

    @seed(sample.seed)
    @settings(
        max_examples=sample.size,
        database=None,
        deadline=None,
        phases=[Phase.generate, Phase.shrink] if shrinks else [Phase.generate],
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(programs(THEMES[sample.theme]))
    def check_program(program: Statement) -> None:
        counts.update(programs=1, trials=check(stage, program))

    with warnings.catch_warnings():
        # Hypothesis blames the strategy if a host's thread draws a delay in the meantime.
        warnings.filterwarnings("ignore", "Do not use the `random` module")
        check_program()
    return counts
