"""An island in miniature: citizens are Ray actors, and a coordinator actor carries their pulses.

The citizens replicate a counter, and a fourth one joins while it counts. `paxos_ray.launch` has the
same architecture. This version leaves out storage, replacing dead citizens, restarting the
coordinator, deduplicating retries, linearizable reads, batching and authentication. It also
delivers one pulse at a time. See `docs/legislator.md` for the rules that it follows.
"""

import time

import ray

from paxos_ray import Citizen, Legislator, Position

REPUBLIC = "harbor"
COOKIE = 1  # enough, because no ID is ever reused
TIMEOUT_MS = 10_000  # generous, because the coordinator pauses while a new citizen starts


@ray.remote(num_cpus=0)
class CitizenActor:
    """A Legislator and its copy of the counter. A citizen never calls another citizen."""

    def __init__(self, id):
        self.legislator = Legislator(id, timeout=TIMEOUT_MS)
        self.count = 0
        self.applied = Position(0, 0)

    def call(self, method, *arguments):
        """Call a Legislator method with the current time, and apply what it commits."""
        result = getattr(self.legislator, method)(time.monotonic_ns() // 1_000_000, *arguments)
        self._apply()
        return result

    def turn(self):
        """Run the timers. Return the next pulse, new outcomes, and the snapshot donor, if any."""
        self.call("tick")
        pulse = self.legislator.outbox()
        self._apply()
        return pulse, self.legislator.outcomes(), self.legislator.donor

    def snapshot(self):
        """Return the count and its position in the log, or None if this citizen has no state."""
        return (self.count, self.applied) if self.legislator.stateful else None

    def install(self, snapshot):
        """Adopt a snapshot, if this citizen's log connects to it."""
        if snapshot is None:
            return
        count, applied = snapshot
        entries = self.legislator.log.after(applied)
        if entries is not None:
            self.count = count
            self.applied = applied
            self._add(entries)
            self.call("acclimate")

    def _apply(self):
        if self.legislator.stateful:
            self._add(self.legislator.log.after(self.applied))

    def _add(self, entries):
        for entry in entries:
            if entry.position.entry != 0:  # entry 0 is a government
                self.count += entry.body
            self.applied = entry.position


@ray.remote(num_cpus=0)
class Coordinator:
    """Moves pulses between the citizens as method calls. It holds no replicated state."""

    def __init__(self):
        self.citizens = {"a": CitizenActor.remote("a")}
        self.outcomes = {}  # positions, by citizen and ticket
        ray.get(self.citizens["a"].call.remote("bootstrap", REPUBLIC, {}))

    def add_citizen(self, id):
        """Start a citizen and add it to the government. It receives the state in later rounds."""
        self.citizens[id] = CitizenActor.remote(id)
        ray.get(self.citizens[id].call.remote("join", REPUBLIC, COOKIE))
        self._ask_leader("embark", Citizen(id=id, cookie=COOKIE))

    def increment(self):
        """Add one to the counter, and wait until that is committed."""
        self._ask_leader("enqueue", 1)

    def counts(self):
        """Return each citizen's count, once all of them have applied the same entries."""
        while True:
            self._round()
            snapshots = ray.get([citizen.snapshot.remote() for citizen in self.citizens.values()])
            if None not in snapshots and len(set(snapshots)) == 1:
                return {id: count for id, (count, _) in zip(self.citizens, snapshots, strict=True)}

    def _ask_leader(self, method, argument):
        for id, citizen in self.citizens.items():
            receipt = ray.get(citizen.call.remote(method, REPUBLIC, argument))
            if receipt.accepted:
                while (id, receipt.ticket) not in self.outcomes:
                    self._round()
                if self.outcomes.pop((id, receipt.ticket)) is not None:
                    return
                break
        raise RuntimeError("the leader changed, so the call may or may not have taken effect")

    def _round(self):
        """Give each citizen a turn, and deliver its pulse and the snapshot that it needs."""
        for id, citizen in self.citizens.items():
            pulse, outcomes, donor = ray.get(citizen.turn.remote())
            for ticket, position in outcomes:
                self.outcomes[id, ticket] = position
            if pulse is not None:
                calls = {
                    to: self.citizens[to].call.remote("receive", request)
                    for to, request in pulse.envelopes
                }
                replies = {to: ray.get(call) for to, call in calls.items()}
                ray.get(citizen.call.remote("sent", pulse, replies))
            if donor is not None:
                ray.get(citizen.install.remote(self.citizens[donor].snapshot.remote()))


ray.init(include_dashboard=False)
coordinator = Coordinator.remote()
ray.get([coordinator.add_citizen.remote(id) for id in ("b", "c")])
print("three citizens:", ray.get(coordinator.counts.remote()))

calls = [coordinator.increment.remote() for _ in range(20)]
calls.append(coordinator.add_citizen.remote("d"))  # its snapshot will cover the first 20
calls += [coordinator.increment.remote() for _ in range(20)]
ray.get(calls)
print("four citizens:", ray.get(coordinator.counts.remote()))
