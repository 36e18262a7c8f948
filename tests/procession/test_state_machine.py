"""A procession is compared with a list of all values ever pushed, and with indices into that list.

Numbers have few bits, so that they wrap every few steps.
"""

import copy
import pickle
from collections.abc import Callable
from itertools import pairwise
from math import ceil
from typing import Any, ClassVar

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from paxos_ray.procession import (
    EMPTY,
    END,
    Destroyed,
    Ended,
    Full,
    InvalidSetting,
    Node,
    Procession,
    Shifted,
    Shifter,
    Walk,
)

pytestmark = pytest.mark.slow

PLACE = st.integers(0, 5)


class RecordingListener:
    """A listener that records its calls, and checks that the node already has the reported
    state."""

    def __init__(self, since: int) -> None:
        self.since = since  # how many had been pushed when it was added
        self.pushes: list[int] = []
        self.shifts: list[int] = []

    def pushed(self, node: Node[int]) -> None:
        assert not node.shifted
        self.pushes.append(node.value)

    def shifted(self, node: Node[int]) -> None:
        assert node.shifted
        self.shifts.append(node.value)


class ModelledWalk:
    """A walk, and its position in the model."""

    def __init__(self, walk: Walk[int], next: int) -> None:
        self.walk, self.next = walk, next
        self.at: int | None = None


class ProcessionMachine(RuleBasedStateMachine):
    """The value of each node is its number, counted without wrapping."""

    listening: ClassVar[bool] = True

    @initialize(bits=st.sampled_from((3, 1, 4, None)), limit=st.integers(1, 7), alarms=PLACE)
    def begin(self, bits: int | None, limit: int, alarms: int) -> None:
        self.limit = limit if bits is None else min(limit, 2**bits - 1)
        self.mask = -1 if bits is None else 2**bits - 1
        self.queue: Procession[int] = Procession(bits=bits, limit=self.limit)
        self.count = 0  # how many were pushed
        self.shifters: list[Shifter[int]] = []
        self.places: list[int] = []  # for each of these, the number of its next value
        self.walks: list[ModelledWalk] = []
        self.nodes: dict[int, Node[int]] = {}
        self.listeners: list[RecordingListener] = []
        self.peak = 0
        self.ended = False
        self.rung: list[float] = []
        self.rings: list[float] = []  # what the model expects
        self.armed: dict[float, bool] = {}
        for share in (0.5, 0.2, 0.9)[: alarms % 4]:
            self.armed[share] = True
            self.queue.alarm(share, self.ring(share))
        if self.listening and alarms > 3:
            self.listen()

    def ring(self, share: float) -> Callable[[int, int], None]:
        def ring(held: int, limit: int) -> None:
            assert (held, limit) == (len(self.queue), self.limit)
            assert held >= ceil(share * limit)
            self.rung.append(share)

        return ring

    @property
    def least(self) -> int:
        return min(self.places, default=self.count)

    @property
    def held(self) -> int:
        return self.count - self.least

    def after_shift(self) -> None:
        """Update the model after fewer values are held."""
        for share in self.armed:
            if self.held < ceil(share * self.limit):
                self.armed[share] = True

    def after_push(self) -> None:
        """Update the model after more values are held."""
        self.peak = max(self.peak, self.held)
        for share, armed in self.armed.items():
            if armed and self.places and self.held >= ceil(share * self.limit):
                self.armed[share] = False
                self.rings.append(share)

    # -- pushing -------------------------------------------------------------------------

    @rule(amount=st.sampled_from((1, 1, 2, 3)), at_once=st.booleans())
    def push(self, amount: int, at_once: bool) -> None:
        batches = [range(self.count, self.count + amount)]
        if not at_once:
            batches = [range(number, number + 1) for number in batches[0]]
        for batch in batches:
            values = list(batch)

            def put(values: list[int] = values) -> None:
                self.queue.extend(values) if at_once else self.queue.push(values[0])

            if self.ended:
                with pytest.raises(Ended):
                    put()
            elif self.places and self.held + len(values) > self.limit:
                with pytest.raises(Full) as raised:
                    put()
                assert raised.value.limit == self.limit
            else:
                put()
                self.count += len(values)
                self.after_push()

    @precondition(lambda self: self.count > 12)
    @rule(sure=st.sampled_from((False, False, False, True)))
    def end(self, sure: bool) -> None:
        if sure:
            self.queue.end()
            self.ended = True

    # -- consumers -----------------------------------------------------------------------

    @rule()
    def shifter(self) -> None:
        self.shifters.append(self.queue.shifter())
        self.places.append(self.count)

    @precondition(lambda self: self.shifters)
    @rule(which=PLACE)
    def fork(self, which: int) -> None:
        which %= len(self.shifters)
        self.shifters.append(self.shifters[which].shifter())
        self.places.append(self.places[which])

    @precondition(lambda self: self.shifters)
    @rule(which=PLACE, amount=st.sampled_from((1, 1, 2, 9)))
    def shift(self, which: int, amount: int) -> None:
        which %= len(self.shifters)
        for _ in range(amount):
            expected: Any = self.places[which]
            if expected == self.count:
                expected = END if self.ended else EMPTY
            else:
                self.places[which] += 1
            assert self.shifters[which].peek() == expected
            assert self.shifters[which].shift() == expected
            self.after_shift()

    @precondition(lambda self: self.shifters)
    @rule(which=PLACE, amount=st.integers(-1, 8))
    def skip(self, which: int, amount: int) -> None:
        which %= len(self.shifters)
        if 0 <= amount <= self.count - self.places[which]:
            self.shifters[which].skip(amount)
            self.places[which] += amount
            self.after_shift()
        else:
            with pytest.raises(InvalidSetting):
                self.shifters[which].skip(amount)

    @precondition(lambda self: self.shifters and self.nodes)
    @rule(which=PLACE, where=PLACE)
    def move(self, which: int, where: int) -> None:
        which %= len(self.shifters)
        number = list(self.nodes)[-1 - where % len(self.nodes)]
        if number < self.least:
            with pytest.raises(Shifted):
                self.shifters[which].move(self.nodes[number])
        else:
            self.shifters[which].move(self.nodes[number])
            self.places[which] = number
            self.after_shift()

    @precondition(lambda self: self.shifters)
    @rule(which=PLACE)
    def drain(self, which: int) -> None:
        which %= len(self.shifters)
        assert list(self.shifters[which]) == list(range(self.places[which], self.count))
        self.places[which] = self.count
        self.after_shift()

    @precondition(lambda self: self.shifters)
    @rule(which=PLACE)
    def destroy(self, which: int) -> None:
        which %= len(self.shifters)
        shifter = self.shifters.pop(which)
        del self.places[which]
        shifter.destroy()
        shifter.destroy()
        for method in (shifter.shift, shifter.peek, shifter.shifter, lambda: shifter.skip(0)):
            with pytest.raises(Destroyed):
                method()
        self.after_shift()

    # -- iterators -----------------------------------------------------------------------

    @precondition(lambda self: self.listening)
    @rule(ahead=PLACE)
    def walk(self, ahead: int) -> None:
        self.walks.append(ModelledWalk(self.queue.walk(), self.least))
        self.go(len(self.walks) - 1, ahead)

    @precondition(lambda self: self.nodes)
    @rule(which=PLACE)
    def walk_from(self, which: int) -> None:
        number = list(self.nodes)[-1 - which % len(self.nodes)]
        self.walks.append(ModelledWalk(self.queue.walk(self.nodes[number]), number))

    @precondition(lambda self: self.walks)
    @rule(which=PLACE, amount=PLACE)
    def go(self, which: int, amount: int) -> None:
        modelled = self.walks[which % len(self.walks)]
        for _ in range(amount):
            node = next(modelled.walk, None)
            if modelled.next == self.count:
                assert node is None
            else:
                assert node is not None
                assert (node.value, node.sequence) == (modelled.next, modelled.next & self.mask)
                assert self.nodes.setdefault(node.value, node) is node
                modelled.at = modelled.next
                modelled.next += 1

    @precondition(lambda self: self.walks)
    @rule(which=PLACE)
    def promote(self, which: int) -> None:
        modelled = self.walks[which % len(self.walks)]
        at = modelled.next if modelled.at is None else modelled.at
        assert modelled.walk.shifted == (at < self.least)
        if at < self.least:
            with pytest.raises(Shifted):
                modelled.walk.promote()
        else:
            self.shifters.append(modelled.walk.promote())
            self.places.append(at)

    # -- listeners, copies ---------------------------------------------------------------

    @precondition(lambda self: self.listening and len(self.listeners) < 3)
    @rule()
    def listen(self) -> None:
        self.listeners.append(RecordingListener(self.count))
        self.queue.listen(self.listeners[-1])

    @precondition(lambda self: self.listeners)
    @rule(which=PLACE)
    def silence(self, which: int) -> None:
        listener = self.listeners.pop(which % len(self.listeners))
        self.queue.silence(listener)
        self.queue.silence(listener)

    @rule(copy_of=st.sampled_from((copy.deepcopy, lambda each: pickle.loads(pickle.dumps(each)))))
    def copied(self, copy_of: Callable[[Any], Any]) -> None:
        """Continue with a copy, which must have everything that is copied."""
        self.queue, self.shifters = copy_of((self.queue, self.shifters))
        self.walks, self.nodes, self.listeners, self.armed = [], {}, [], {}

    # -- invariants ----------------------------------------------------------------------

    @invariant()
    def agrees(self) -> None:
        if not hasattr(self, "queue"):
            return
        queue = self.queue
        assert (len(queue), queue.peak, queue.ended) == (self.held, self.peak, self.ended)
        assert self.rung == self.rings
        for shifter, place in zip(self.shifters, self.places, strict=True):
            assert shifter.lag == self.count - place
            assert shifter.sequence == place & self.mask
        for number, node in self.nodes.items():
            assert node.shifted == (number < self.least)
        last = list(self.nodes.items())[-3:]
        for (one, start), (other, end) in pairwise(last):
            if 0 <= other - one <= self.limit:
                assert queue.distance(start, end) == other - one
        for listener in self.listeners:
            assert listener.pushes == list(range(listener.since, self.count))
            assert listener.shifts == list(range(listener.since, self.least))

    def teardown(self) -> None:
        """Check that the queue holds what the model holds."""
        if hasattr(self, "queue"):
            self.agrees()
            assert [node.value for node in self.queue] == list(range(self.least, self.count))


class WithoutWalks(ProcessionMachine):
    """No test asks for nodes here, so values seldom become nodes."""

    listening = False


@pytest.mark.parametrize("machine", [ProcessionMachine, WithoutWalks])
def test_a_procession_is_a_list(machine: type[ProcessionMachine]) -> None:
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=150,
            stateful_step_count=60,
            deadline=None,
            suppress_health_check=list(HealthCheck),
        ),
    )
