"""Runs the `Node` class of the Legislator guide over a faulty network, with crashes.

The seed picks the fault rates. Messages are lost, delayed, duplicated and partitioned. Processes
crash between calls or in the middle of a save, alone or all together, and restart from their files.
"""

import heapq
import itertools
import pickle
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any

import pytest

from paxos_ray import Citizen, InvalidArgument, Position
from paxos_ray.core import Entry, Pulse
from paxos_ray.core.messages import Inspection
from tests.shown import programs

APPLICATION, NODE, TRANSPORT = programs("docs/legislator.md")
PING_MS = 50
TIMEOUT_MS = 200
TICK_MS = 20
FAULTS_MS = 6_000
HEALING_MS = 4_000


class Crash(Exception):
    """The process died while it was saving."""


@dataclass
class Client:
    """Adds 1 and then reads, over and over. Retries whatever has no definite result."""

    name: str
    sequence: int = 1
    is_reading: bool = False
    at_least: int = 0  # the total that was acknowledged or read when this read started
    node: Any = None
    ticket: int | None = None
    retry_at: int = 0


def _check_memory(before: Inspection, after: Inspection) -> None:
    """Check that a restart forgot nothing that the citizen may have told others."""
    assert after.promised >= before.promised, "a promise was forgotten"
    assert after.top >= before.top, "a commit was forgotten"
    if after.top == before.top and before.register is not None:
        assert after.register is not None, "accepted entries were forgotten"
        assert after.register.ballot >= before.register.ballot, "accepted entries were forgotten"


class GuideIsland:
    """One seeded run. `events` counts what happened, so that tests can check their coverage."""

    def __init__(
        self, seed: int, folder: Path, monkeypatch: pytest.MonkeyPatch, node_code: str = NODE
    ) -> None:
        guide: Any = ModuleType("guide")
        monkeypatch.setitem(sys.modules, "guide", guide)  # for pickle
        exec(APPLICATION + node_code, vars(guide))
        guide.write_atomically = self._write
        self._guide = guide
        self._folder = folder
        self._random = random = Random(seed)
        self._loss = random.choice((0.0, 0.03, 0.1))
        self._delay_ms = random.choice((2, 10, 40))
        self._crash_rate = random.choice((0.002, 0.01, 0.03))
        self._size = random.choice((3, 3, 4, 5))
        self._has_faults = False
        self._isolated: str | None = None
        self._timers: list[tuple[int, int, Callable[[], object]]] = []
        self._order = itertools.count()
        self._names = (f"n{number}" for number in itertools.count())
        self._clients = [Client("ann"), Client("bob")]
        self._log: dict[Position, Entry] = {}  # committed entries, by the preceding position
        self._totals: dict[Position, int] = {}
        self._pulses: dict[str, Pulse] = {}
        self._released: dict[str, Inspection] = {}  # each citizen after its last complete call
        self._known_total = 0
        self._top_of_faults = Position(0, 0)  # the end of the log when the faults stopped
        self.now = 0
        self.events: Counter[str] = Counter()
        self.nodes: dict[str, Any] = {}
        self._members: list[str] = []  # the IDs that are running or will restart
        self._republic = None
        self._republic = self._start(next(self._names)).republic

    def run(self) -> None:
        """Inject faults, and then require that the island makes progress and converges."""
        self._has_faults = True
        while self.now < FAULTS_MS:
            self._step()
        self._has_faults = False
        self._isolated = None
        goal = self._known_total + 10
        while not self._has_converged(goal):
            assert self.now < FAULTS_MS + HEALING_MS, "the island did not recover"
            self._step()

    def _has_converged(self, goal: int) -> bool:
        return len(self.nodes) == self._size and all(
            node.legislator.stateful
            and node.tally.total >= goal
            and node.legislator.log.first.position > self._top_of_faults
            for node in self.nodes.values()
        )

    def _step(self) -> None:
        end = self.now + TICK_MS
        while self._timers and self._timers[0][0] <= end:
            self.now, _, action = heapq.heappop(self._timers)
            action()
        self.now = end
        if self._has_faults:
            self._top_of_faults = max(entry.position for entry in self._log.values())
            self._inject_fault()
        self._manage_members()
        for client in self._clients:
            self._ask(client)
        for node in list(self.nodes.values()):
            self._flush(node)
            if (donor := node.donor()) is not None:
                self._transmit(node.legislator.id, donor, partial(self._donate, donor, node))

    # -- processes ----------------------------------------------------------------------------

    def _start(self, id: str) -> Any:
        if id not in self._members:
            self._members.append(id)
        path = self._folder / id
        is_restart = path.exists()
        try:
            node = self._guide.Node(
                self.now,
                id,
                path,
                self._republic,
                found=self._republic is None,
                ping=PING_MS,
                timeout=TIMEOUT_MS,
            )
        except Crash:
            self._after(TICK_MS, partial(self._restart, id))
            return None
        except InvalidArgument:
            self._members.remove(id)
            return None
        self.events["restart" if is_restart else "start"] += 1
        self.nodes[id] = node
        if is_restart and id in self._released:
            _check_memory(self._released[id], node.legislator.inspect())
        self._check(node)
        return node

    def _restart(self, id: str) -> None:
        if id in self._members and (self._folder / id).exists():
            self._start(id)
        elif id in self._members:
            self._members.remove(id)

    def _crash(self, id: str) -> None:
        del self.nodes[id]
        downtime_ms = self._random.choice((1, 1, TICK_MS, TIMEOUT_MS, 3 * TIMEOUT_MS))
        self._after(downtime_ms, partial(self._restart, id))

    def _write(self, path: Path, content: bytes) -> None:
        """Write a file. A crash leaves either its old or its new content."""
        crashes = self._has_faults and self._random.random() < self._crash_rate
        if not crashes or self._random.random() < 0.5:
            path.write_bytes(content)
        if crashes:
            self.events["crash while saving"] += 1
            raise Crash

    def _inject_fault(self) -> None:
        random = self._random
        if self.nodes and random.random() < 2 * self._crash_rate:
            self._crash(random.choice(list(self.nodes)))
        if random.random() < self._crash_rate / 3:
            self.events["power cut"] += 1
            for id in list(self.nodes):
                self._crash(id)
        if random.random() < 0.02:
            self._isolated = random.choice([None, None, *self.nodes])

    def _manage_members(self) -> None:
        """Add newcomers, and replace the citizens that the leader has removed."""
        if len(self._members) < self._size:
            self._start(next(self._names))
        governments = [entry.body for entry in self._log.values() if entry.position.entry == 0]
        latest = governments[-1]
        for id, node in list(self.nodes.items()):
            if id in latest.citizens:
                continue
            if any(id in government.citizens for government in governments):
                self.events["removal"] += 1
                self._members.remove(id)
                self.nodes.pop(id)
            elif latest.leader in self.nodes:
                citizen = Citizen(id=id, cookie=node.cookie)
                self._call(self.nodes[latest.leader], "call", "embark", self._republic, citizen)

    def _call(self, node: Any, method: str, *arguments: Any) -> Any:
        """Call a method of `Node`. Returns None if its process is dead or dies."""
        id = node.legislator.id
        if self.nodes.get(id) is not node:
            return None
        had_state = node.legislator.stateful
        time_index = 1 if method == "call" else 0
        try:
            result = getattr(node, method)(
                *arguments[:time_index], self.now, *arguments[time_index:]
            )
        except Crash:
            self._crash(id)
            return None
        self.events["lost state"] += had_state and not node.legislator.stateful
        self._check(node)
        return result

    def _check(self, node: Any) -> None:
        """Check the node's log and state against all other nodes, past and present."""
        legislator = node.legislator
        if legislator.government is not None:
            self._released[legislator.id] = legislator.inspect()
        for entry in legislator.log:
            assert self._log.setdefault(entry.previous, entry) == entry, "the logs differ"
        if legislator.stateful:
            total = self._totals.setdefault(node.tally.applied, node.tally.total)
            assert total == node.tally.total, "the states differ"

    # -- the network --------------------------------------------------------------------------

    def _after(self, delay_ms: int, action: Callable[[], object]) -> None:
        heapq.heappush(self._timers, (self.now + delay_ms, next(self._order), action))

    def _transmit(self, sender: str, recipient: str, arrive: Callable[[], object]) -> None:
        random = self._random
        if not self._has_faults:
            self._after(1, arrive)
        elif self._isolated not in (sender, recipient) and random.random() >= self._loss:
            self._after(random.randint(1, self._delay_ms), arrive)
            if random.random() < self._loss:
                self._after(random.randint(1, 3 * TIMEOUT_MS), arrive)

    def _flush(self, node: Any) -> None:
        for pulse in self._call(node, "pulses") or ():
            assert self._pulses.setdefault(pulse.id, pulse) is pulse, "a pulse ID was reused"
            replies: dict[str, Any] = {}
            for to, request in pulse.envelopes:
                assert to in node.legislator.citizens, "the recipient's address is unknown"
                deliver = partial(self._deliver, node, pulse, replies, to, pickle.dumps(request))
                self._transmit(pulse.sender, to, deliver)
            self._after(TIMEOUT_MS // 2, partial(self._call, node, "call", "sent", pulse, replies))
        if self.nodes.get(node.legislator.id) is node:
            for outcome in node.outcomes():
                self._respond(node, outcome)

    def _deliver(
        self, sender: Any, pulse: Pulse, replies: dict[str, Any], to: str, request: bytes
    ) -> None:
        def collect() -> None:
            replies[to] = pickle.loads(pickle.dumps(reply))
            if len(replies) == len(pulse.envelopes):
                self._call(sender, "call", "sent", pulse, replies)
                self._flush(sender)

        if to in self.nodes:
            reply = self._call(self.nodes[to], "call", "receive", pickle.loads(request))
            if reply is not None:
                self._transmit(to, pulse.sender, collect)

    def _donate(self, donor: str, node: Any) -> None:
        def offer() -> None:
            self._call(node, "offer", pickle.loads(snapshot))

        if donor in self.nodes:
            snapshot = pickle.dumps(self.nodes[donor].snapshot())
            self._transmit(donor, node.legislator.id, offer)

    # -- clients ------------------------------------------------------------------------------

    def _ask(self, client: Client) -> None:
        if self.now < client.retry_at:
            return
        nodes = list(self.nodes.values())
        self._random.shuffle(nodes)
        body = (client.name, client.sequence, 1)
        call = ("confirm",) if client.is_reading else ("enqueue", self._republic, body)
        for node in nodes:
            receipt = self._call(node, "call", *call)
            if receipt is not None and receipt.accepted:
                client.node = node
                client.ticket = receipt.ticket
                client.at_least = self._known_total
                client.retry_at = self.now + TIMEOUT_MS
                return

    def _respond(self, node: Any, outcome: Any) -> None:
        for client in self._clients:
            if client.node is not node or client.ticket != outcome.ticket:
                continue
            client.retry_at = self.now
            if outcome.position is None:
                self.events["retry"] += 1
                continue
            tally = node.tally
            assert tally.total >= client.at_least, "an acknowledged write is missing"
            assert tally.sequences.get(client.name) == client.sequence, "a write was not applied"
            assert tally.total == sum(tally.sequences.values()), "a write was applied twice"
            self._known_total = max(self._known_total, tally.total)
            client.sequence += client.is_reading
            client.is_reading = not client.is_reading
