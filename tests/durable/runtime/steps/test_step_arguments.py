"""All attempts of a step start with the same arguments."""

from collections import defaultdict, deque
from functools import partial

import numpy
import pytest

from paxos_ray import testing
from paxos_ray.durable.workflows.attempts.first_arguments import FirstArguments
from tests.durable import outside
from tests.support.soon import SOON_S


@pytest.fixture
def island():
    """As on a real one, nothing fails a run whose step changes its arguments."""
    with testing.island(replay=False) as island:
        yield island
    outside.end_test()


def test_an_attempt_does_not_see_what_earlier_ones_did_to_its_arguments(island, start):
    run = start("""
        def ask(messages, *, options):
            messages.append("question")
            options["tags"].add(len(options["tags"]))
            note((*messages, *options["tags"]))
            if context().attempt < 3:
                raise Declined
        await step.options(attempts=3)(ask, ["hello"], options={"tags": set()})
    """)
    island.advance(60_000)
    run.result(SOON_S)
    assert outside.notes == 3 * [("hello", "question", 0)]


def test_arguments_that_have_not_changed_are_not_replaced():
    call = partial(print, [numpy.arange(2), {"a": [1]}])
    assert FirstArguments(call).restore(call) is call


def test_copies_keep_their_types_their_shared_parts_and_other_objects():
    client = object()
    shared = deque([client], maxlen=3)
    cycle = [numpy.arange(2), (shared, bytearray(b"a"))]
    cycle.append(cycle)
    call = partial(print, cycle, defaultdict(list, key=shared))
    first = FirstArguments(call)
    shared.append(1)
    cycle[1][1].clear()
    cycle[0] = numpy.arange(2)
    cycle, mapping = first.restore(call).args
    assert cycle[2] is cycle
    assert cycle[1] == (deque([client]), b"a")
    assert mapping["key"] is cycle[1][0]
    assert (mapping["key"].maxlen, mapping["other"]) == (3, [])
