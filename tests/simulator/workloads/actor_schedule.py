"""The `actors` workload: programs call durable actors while hosts fail and change.

The seed chooses which faults occur and how often. Once the faults end, every call must be answered,
and every message must be handled or dead.
"""

import traceback
from collections.abc import Callable
from random import Random
from typing import Final, cast

from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.protocol import BATCH_BYTES, DELETE
from paxos_ray.durable.host.callers import CALLER_IDLE_S
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema import answers
from paxos_ray.machines.actors.turns.hosts import StoredDeployment
from paxos_ray.machines.context import Event
from tests.simulator.schedules.schedule import Summary
from tests.simulator.workloads.actor_island import ActorIsland
from tests.simulator.workloads.actor_ledger import (
    CALL,
    GROUP_ID,
    MESSAGE,
    MESSAGES,
    QUERY,
    RECEIPTS,
    Ledger,
    keys_in_few_slots,
)
from tests.simulator.workloads.actor_processes import TICK_MS, CallerProcess, HostProcess
from tests.simulator.workloads.key_bursts import KeyBursts
from tests.simulator.world.monitor import Violation

KEY_BURSTS_SHARE: Final = 0.25
"""The fraction of full-length schedules with a state file that also run `KeyBursts`."""

FAULTS_MS: Final = 800
REST_MS: Final = 60_000
"""How long the faults last, and how long the actors then have to settle."""

RATES: Final = {
    "loss": 0.1,
    "silent loss": 0.1,
    "repetition": 0.5,
    "late message": 0.1,
    "lost event": 0.5,
    "late event": 0.3,
    "repeated event": 0.3,
    "late write": 0.04,
    "late read": 0.04,
    "session ends": 0.1,
    "failed start": 0.3,
    "no room": 0.5,
    "kill its host": 0.01,
    "give up before a read": 0.05,
    "raise": 0.3,
    "slow turn": 0.5,
    "delete itself": 0.1,
    "send": 0.4,
    "delay": 0.3,
    "large": 0.3,
    "set timer": 0.4,
    "cancel timer": 0.3,
    "idempotency key": 0.5,
    "conflict": 0.2,
    "nested call": 0.3,
    "refuse": 0.2,
    "cancel": 0.3,
    "force": 1.0,
    "concurrent query": 0.7,
}
"""The maximum probability of each event per opportunity. A schedule enables about half."""

FAULTS: Final = (
    *("kill", "freeze", "give up", "clock jump"),
    *("scale", "new version", "dismiss", "end session"),
)
"""The faults that happen at chosen times."""

_KEYS: Final = keys_in_few_slots(3, 2)


class ActorSchedule:
    """A seed's `actors` schedule. `note` is called with a line for each event."""

    stored_share = 0.25
    """The probability that a schedule also has a replica with a state file."""

    last_entry: int | None = None
    """If set, the schedule stops after about this many entries, without settling."""

    upgrade_ms: int | None = None
    """Until this time, the island stays at the feature level `OLDEST_SERVED`."""

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self._random = random = Random(f"actors {seed}")
        slots = random.sample(_KEYS, random.randint(1, 3))
        self._keys = [key for keys in slots for key in keys[: random.randint(1, 2)]]
        self._island = self._new_island(random.choice((2, 8, 25)), note)
        self._ledger, self._clock = self._island.ledger, self._island.clock
        self._settings = HostSettings(
            attempts=random.randint(1, 3),
            cache_bytes=random.choice((0, 2_000, 256 << 20)),
            drain_s=random.choice((0.1, 600)),
            turn_timeout_s=random.choice((0.1, 600, 600)),
        )
        self._batch_bytes = random.choice((1, 400, BATCH_BYTES))
        self._deployment: dict[str, object] = {"class": "Actor", "methods": {MESSAGE: ""}}
        self._deployment["max_waiting"] = random.choice((4, 1_000, 1_000))
        self._hosts: dict[str, HostProcess] = {}
        self._starting: dict[str, None] = {}
        self._planning = False
        self._callers: list[CallerProcess] = []

    def run(self) -> Summary:
        """Run the schedule to completion or to the first violation."""
        summary = Summary(self.seed)
        try:
            if self.upgrade_ms is None:
                self._island.raise_level()
            else:
                self._clock.at(self.upgrade_ms, self._upgrade)
            self._plan()
            self._plan_stored_twin()
            if self.last_entry is None:
                self._clock.run(FAULTS_MS)
                self._heal()
                self._check_end()
            else:
                self._run_until(self.last_entry)
        except Violation as violation:
            summary.failure, summary.detail = violation.name, violation.detail
        except Exception as error:  # noqa: BLE001 - any exception is this schedule's failure
            summary.failure = f"{type(error).__name__} in the core or the simulation"
            summary.detail = "".join(traceback.format_exception(error, limit=-4))
        summary.elapsed_ms, summary.entries = self._clock.now, self._island.replica.applied.entry
        summary.digest = hash((summary.entries, self._random.getrandbits(32)))
        summary.rested_ms = max(self._clock.now - FAULTS_MS, 0)
        summary.rested_pings = summary.rested_ms // TICK_MS
        summary.messages = sum(caller.delivered for caller in self._callers)
        summary.acknowledged = sum(caller.acknowledged for caller in self._callers)
        summary.confirmed = sum(caller.confirmed for caller in self._callers)
        summary.deeds = dict(self._ledger.counts)
        summary.changes = {"hosts started": len(self._hosts)}
        return summary

    def _upgrade(self) -> None:
        self._ledger.counts["run at an upgrade"] += sum(
            self._island.ask(Store.summary)["runs"].values()
        )
        self._island.raise_level()

    def _run_until(self, last_entry: int) -> None:
        for now in range(FAULTS_MS):
            self._clock.run(now)
            if self._island.replica.applied.entry >= last_entry:
                break
        self._island.check_digests()

    def _new_island(self, delay_ms: int, note: Callable[[str], None] | None) -> ActorIsland:
        ledger = Ledger(self._random, self._keys, self._draw_rates(RATES))
        return ActorIsland(self._random, ledger, delay_ms, self._publish, note)

    def _draw_rates(self, highest: dict[str, float]) -> dict[str, float]:
        return {name: rate * self._random.choice((0, 0, 0.3, 1)) for name, rate in highest.items()}

    def _plan(self) -> None:
        """Deploy the actors, and schedule all jobs and process faults."""
        random, clock = self._random, self._clock
        self._deploy(0, random.randint(1, 2))
        names = "pqr"[: random.randint(1, 3)]
        self._callers = [CallerProcess(self._island, name, self._hosts) for name in names]
        kinds = [CALL, QUERY, MESSAGE, DELETE]
        weights = [10, random.choice((0, 4, 15)), random.choice((0, 4, 10)), random.choice((0, 1))]
        for _ in range(random.randint(6, 18)):
            caller, at_ms = random.choice(self._callers), random.randrange(FAULTS_MS)
            for kind in random.choices(kinds, weights, k=random.randint(1, 3)):
                caller.after(at_ms, caller.make, kind, random.choice(self._keys))
                at_ms += random.choice((0, 0, 3))
        for fault in random.choices(random.sample(FAULTS, 3), k=random.randint(0, 4)):
            clock.at(random.randrange(50, FAULTS_MS), self._inject, fault)
        if random.random() < 0.1:
            clock.at(random.randrange(50, FAULTS_MS), self._inject, "snapshot")

    def _inject(self, fault: str) -> None:
        random, island = self._random, self._island
        hosts = [host for host in self._hosts.values() if host.alive]
        if not hosts:
            return
        host, caller = random.choice(hosts), random.choice(self._callers)
        self._ledger.counts[fault] += 1
        island.note("fault:", fault)
        match fault:
            case "kill":
                host.kill()
            case "freeze":
                random.choice((host, host, caller)).freeze(random.choice((30, 300, 1_500)))
            case "give up":
                host.give_up()
            case "clock jump":
                host.skew_ms += int(1000 * CALLER_IDLE_S)
            case "scale":
                island.change(Store.scale, random.randint(1, 3))
            case "new version":
                summary = island.ask(Store.summary)
                self._deploy(summary["version"], summary["wanted"])
            case "dismiss":
                island.change(Store.dismiss, [each.name for each in random.choice(([host], hosts))])
            case "end session":
                caller.end_session()
            case "snapshot":
                island.restore()

    def _plan_stored_twin(self) -> None:
        """Maybe add a stored twin, either at the start or by converting a later state."""
        random = Random(f"state file {self.seed}")
        if self.last_entry is not None:
            self._island.add_stored_twin(random)
        elif random.random() < self.stored_share:
            start_ms = random.choice((0, random.randrange(FAULTS_MS)))
            self._clock.at(start_ms, self._island.add_stored_twin, random)
            for_keys = Random(f"keys {self.seed}")
            if for_keys.random() < KEY_BURSTS_SHARE:
                KeyBursts(self._island, for_keys, FAULTS_MS)

    def _deploy(self, replaces: int, hosts: int) -> None:
        deployment = cast(StoredDeployment, self._deployment)
        self._island.change(Store.deploy, GROUP_ID, replaces, deployment, hosts)

    # -- the coordinator ----------------------------------------------------------------------

    def _publish(self, event: Event) -> None:
        island, happens = self._island, self._ledger.happens
        if event.key is None and not self._planning:
            self._planning = True
            self._clock.after(island.delay(), self._start_hosts)
        for host in self._hosts.values():
            if host.alive and not host.deaf and event.key in host.event_keys:
                for _ in range(1 + happens("repeated event") - happens("lost event")):
                    host.after(island.delay("late event"), host.host.on_event, event.value)

    def _start_hosts(self) -> None:
        """Start the hosts that the store wants. Unwanted hosts exit when they find out."""
        self._planning = False
        for id, version, *_ in answers.hosts_in(self._island.ask(Store.summary)):
            if id not in self._starting:
                self._starting[id] = None
                if version > 1 and self._ledger.happens("no room"):
                    self._island.change(Store.make_room, id)
                self._clock.after(2 * self._island.delay(), self._join, id, version)

    def _join(self, id: str, version: int) -> None:
        island = self._island
        if self._ledger.happens("failed start"):
            island.change(Store.remove, id, "it cannot start")
        elif island.change(Store.join, id, version, "node", len(self._hosts)):
            self._hosts[id] = self._new_host(id, version)

    def _new_host(self, id: str, version: int) -> HostProcess:
        return HostProcess(self._island, id, version, self._settings, self._batch_bytes)

    # -- the end ------------------------------------------------------------------------------

    def _heal(self) -> None:
        self._ledger.lively = False
        while (unfinished := self._unfinished()) is not None:
            if self._clock.now > FAULTS_MS + REST_MS:
                raise Violation("progress after healing", unfinished)
            self._clock.run(self._clock.now + TICK_MS)

    def _unfinished(self) -> str | None:
        """Return why the actors have not settled, or None if they have."""
        for caller in self._callers:
            if caller.calls.busy or caller.is_frozen:
                return f"calls of {caller.name} are not answered"
        summary = self._island.ask(Store.summary)
        if summary["waiting"] or summary["timers"] or not summary["settled"]:
            return f"the store is not at rest: {summary}"
        return None

    def _check_end(self) -> None:
        island, ledger = self._island, self._ledger
        # Late duplicate requests may still arrive.
        self._clock.run(max(self._clock.now, *(caller.copies_ms for caller in self._callers)))
        self._heal()
        ledger.check_end()
        receipts = (
            island.read((RECEIPTS, "value", ())) if RECEIPTS in island.replica.objects() else 0
        )
        if receipts != ledger.receipts:
            raise Violation(MESSAGES, f"the counter has {receipts}, not {ledger.receipts}")
        dead = [ledger.jobs[int(payload)] for payload in island.dead_payloads().values()]
        size = sum(job.size if job.kind == MESSAGE else len(job.payload) for job in dead)
        backlog = island.ask(Store.backlog)
        if (backlog["dead"], backlog["bytes"]) != (len(dead), size):
            detail = f"{backlog}, but there are {len(dead)} dead messages with {size} bytes"
            raise Violation("counts of messages", detail)
        ledger.counts["dead message"] += len(dead)
        # A call whose caller has given up may still be committed in parts.
        island.check_items(all(each.host.idle for each in self._hosts.values() if each.alive))
        island.check_digests()
