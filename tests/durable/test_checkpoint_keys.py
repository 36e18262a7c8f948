"""A step that continues from a checkpoint makes each of its calls once."""

import pytest

from paxos_ray.durable.workflow_contexts import checkpoints
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

COUNTING = """
    def count_epochs(reads):
        counter = context().island.counter("epochs")
        answers = [context().island.counter("preparations").increment()]
        for epoch in range(reads and context().last_checkpoint or 0, 6):
            answers.append(counter.increment())
            if (context().attempt, epoch) in ((1, 2), (2, 4)):
                raise Declined
            context().checkpoint(epoch + 1)
        return answers
    return await step.options(attempts=3, pause_s=1e-6, detached={})(count_epochs, {})
"""


@pytest.mark.parametrize("is_detached", [False, True])
def test_calls_after_a_checkpoint_are_not_taken_for_those_before_it(island, start, is_detached):
    assert start(COUNTING.format(is_detached, True)).result(SOON_S) == [1, 5, 6]
    assert island.counter("epochs").value() == 6


def test_a_step_that_ignores_its_checkpoint_repeats_no_call(start):
    assert start(COUNTING.format(False, False)).result(SOON_S) == [1, 1, 2, 3, 4, 5, 6]


def test_a_checkpoint_has_a_limit_for_the_calls_before_it(start, monkeypatch):
    monkeypatch.setattr(checkpoints, "MAX_CHECKPOINT_CALLS", 2)
    run = start("""
        def add():
            for amount in (1, 1, 2, 3):
                context().island.counter("sum").increment(amount)
                try:
                    context().checkpoint(amount)
                except paxos_ray.TooLarge:
                    return context().last_checkpoint
        return await step(add)
    """)
    assert run.result(SOON_S) == 2
