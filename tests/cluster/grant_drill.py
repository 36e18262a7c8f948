"""Runs `contenders` in tasks, drivers and gateways' clients, and injects faults among them."""

import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from enum import StrEnum
from functools import partial
from itertools import count
from math import inf
from random import Random
from typing import NamedTuple

from tests.cluster import contenders, traffic, work
from tests.cluster.gateways import MACHINES, OUTSIDER, NodeGateways
from tests.cluster.grant_ledger import LEASE_S, SESSION_S, Audit, Fault, Harm, Ledger
from tests.cluster.nodes import HEAD, ROOT, Cluster, NodeKind
from tests.support.logged_errors import python_path
from tests.support.soon import attempts, until

WORKERS = 1, 2, 3
SLOW_LINK_KBIT_S = 4_000
BRIEF_PAUSE_S = LEASE_S / 5


class Role(StrEnum):
    TASK = "task"
    DRIVER = "driver"
    CLIENT = "client"


class Contender(NamedTuple):
    role: Role
    machine: int
    pid: int


class Drill:
    """An island with three contenders of each role. Leaving the context kills the contenders."""

    def __init__(self, cluster: Cluster, name: str, gateways: NodeGateways, seed: int) -> None:
        self._cluster = cluster
        self._name = name
        self._gateways = gateways
        self._user = cluster.client(HEAD)
        self._random = Random(seed)
        self._labels = (f"{seed}/{number}" for number in count())
        self._ledger = Ledger(gateways.folder / "ledger")
        self._contenders: list[Contender] = []
        self._injectors: list[Callable[[], None]] = [
            self.kill_contenders,
            self.pause_contenders,
            self.kill_servers,
            self.slow_links,
            self.cut_off_clients,
            self.lose_node,
        ]

    def __enter__(self) -> Drill:
        return self

    def __exit__(self, *_: object) -> None:
        for contender in self._contenders:
            with suppress(ProcessLookupError):
                os.kill(contender.pid, signal.SIGKILL)

    def run(self, rounds: int) -> Audit:
        """Inject each kind of fault once per round, then wait until all objects are in use."""
        self._cluster.network.heal()  # the outsider's rules would let packets through a cut
        self._user.call(contenders.launch, self._name)
        self._await_repair()
        for machine in MACHINES:
            self._gateways.start_gateway(machine)
        self._start(
            (role, OUTSIDER if role is Role.CLIENT else machine)
            for role in Role
            for machine in WORKERS
        )
        for _ in range(rounds):
            for inject in self._random.sample(self._injectors, len(self._injectors)):
                time.sleep(self._random.uniform(2, 5))
                self._ledger.record("phase", name=inject.__name__, began=time.monotonic())
                inject()
        unused = partial(self._unused_since, time.monotonic())
        until(lambda: not unused(), lambda: f"nobody is granted {unused()}")
        ended = time.monotonic()
        return Audit(self._ledger.attempts(), self._ledger.faults(), ended)

    # -- faults -------------------------------------------------------------------------------

    def kill_contenders(self) -> None:
        victims = self._one_of_each_role()
        self._bury(victims)
        for victim in victims:
            os.kill(victim.pid, signal.SIGKILL)
            if victim.role is Role.DRIVER:
                for client in self._cluster.clients:
                    if client.machine == victim.machine:
                        client.close()
        self._start((victim.role, victim.machine) for victim in victims)

    def pause_contenders(self) -> None:
        """Pause all of them briefly, which must cost nothing, and then some for too long."""
        _pause(self._contenders, BRIEF_PAUSE_S)
        time.sleep(BRIEF_PAUSE_S)
        victims = self._one_of_each_role()
        with self._harming(victims, Harm.PAUSED):
            _pause(victims, self._too_long_s())

    def kill_servers(self) -> None:
        """Kill a gateway and the leader. Their clients are healthy, and must lose nothing."""
        self._gateways.restart_gateway(self._random.choice(MACHINES), signal.SIGKILL)
        status = self._user.call(work.await_status, self._name)
        leader = status.citizens[0]
        assert leader.pid is not None
        os.kill(leader.pid, signal.SIGKILL)
        self._user.call(work.await_status, self._name, work.without, leader.id)

    def slow_links(self) -> None:
        """Throttle the clients while they upload, and then a node. Nobody may lose anything."""
        network, upload = self._cluster.network, self._ledger.path.with_name(contenders.UPLOAD)
        self._await_holders(self._on(OUTSIDER))
        with network.throttled(OUTSIDER, SLOW_LINK_KBIT_S):
            upload.touch()
            time.sleep(1.5 * LEASE_S)
            upload.unlink()
        with network.throttled(self._random.choice(WORKERS), SLOW_LINK_KBIT_S):
            time.sleep(LEASE_S)

    def cut_off_clients(self) -> None:
        self._await_holders(self._on(OUTSIDER))
        with self._harming(self._on(OUTSIDER), Harm.CUT_OFF):
            self._cluster.network.cut(OUTSIDER)
            time.sleep(self._too_long_s())
            self._cluster.network.heal()

    def lose_node(self) -> None:
        """Cut off a node and reboot it. The clients of its gateway can reach the other one."""
        self._await_repair()
        machine = self._random.choice(WORKERS)
        victims = self._on(machine)
        self._await_holders(victims)
        with self._harming(victims, Harm.CUT_OFF):
            self._cluster.network.cut(machine)
            time.sleep(SESSION_S + 2)
        self._bury(victims)
        self._cluster.kill(machine)
        self._cluster.network.heal()
        self._cluster.change({machine: NodeKind()})
        if machine in MACHINES:
            self._gateways.start_gateway(machine)
        self._start((victim.role, machine) for victim in victims)

    # -- contenders ---------------------------------------------------------------------------

    def _start(self, places: Iterable[tuple[Role, int]]) -> None:
        for role, machine in places:
            label = next(self._labels)
            arguments = self._name, str(self._ledger.path), label
            call: Future[None] | None = None
            if role is Role.TASK:
                node = self._user.call(traffic.node_ids)[machine]
                call = self._user.start(contenders.contend_in_task, node, *arguments)
            elif role is Role.DRIVER:
                call = self._cluster.client(machine).start(contenders.contend, *arguments)
            else:
                self._gateways.start(
                    *("-m", contenders.__name__, *arguments, self._gateways.url_of(*MACHINES)),
                    inside=self._gateways.outside,
                    env=os.environ | self._gateways.variables | {"PYTHONPATH": python_path(ROOT)},
                )
            self._contenders.append(Contender(role, machine, self._await_pid(label, call)))

    def _await_pid(self, label: str, call: Future[None] | None) -> int:
        for _ in attempts(lambda: f"{label} has not started: {self._gateways.output}"):
            pids = {record["label"]: record["pid"] for record in self._ledger.records("started")}
            if label in pids:
                break
            if call is not None and call.done():
                call.result()  # raises its error
        return pids[label]

    def _on(self, machine: int) -> list[Contender]:
        return [contender for contender in self._contenders if contender.machine == machine]

    def _await_holders(self, candidates: list[Contender]) -> list[Contender]:
        """Return those that will hold a kept lease for a while, once there are any."""

        def holders() -> list[Contender]:
            soon = time.monotonic() + BRIEF_PAUSE_S
            pids = {
                attempt.pid
                for attempt in self._ledger.attempts()
                if attempt.is_kept_alive
                and soon < attempt.entered + attempt.work_s < attempt.left == inf
            }
            return [candidate for candidate in candidates if candidate.pid in pids]

        return until(holders)

    def _one_of_each_role(self) -> list[Contender]:
        """Choose victims, preferring holders."""
        holders = self._await_holders(self._contenders)
        victims = []
        for role in Role:
            candidates = [other for other in self._contenders if other.role is role]
            self._random.shuffle(candidates)
            preferred = [candidate for candidate in candidates if candidate in holders]
            victims.append((preferred or candidates)[0])
        return victims

    def _too_long_s(self) -> float:
        """Return a time that ends kept leases, and possibly sessions."""
        return self._random.choice([LEASE_S, SESSION_S]) + 2

    def _bury(self, victims: list[Contender]) -> None:
        """Record that these contenders are about to be killed."""
        for victim in victims:
            self._ledger.add_fault(Fault(victim.pid, Harm.KILLED, time.monotonic(), inf))
            self._contenders.remove(victim)

    @contextmanager
    def _harming(self, victims: list[Contender], harm: Harm) -> Iterator[None]:
        began = time.monotonic()
        yield
        for victim in victims:
            self._ledger.add_fault(Fault(victim.pid, harm, began, time.monotonic()))

    def _await_repair(self) -> None:
        """Wait until the island can lose any one node."""
        self._user.call(work.await_status, self._name, work.is_settled, len(WORKERS))
        self._user.call(work.await_deputy, self._name)

    def _unused_since(self, since: float) -> set[str]:
        used = {new.object for new in self._ledger.attempts() if since < new.entered < inf}
        return {name for names in contenders.OBJECTS.values() for name in names} - used


def _pause(victims: list[Contender], pause_s: float) -> None:
    for victim in victims:
        os.kill(victim.pid, signal.SIGSTOP)
    time.sleep(pause_s)
    for victim in victims:
        os.kill(victim.pid, signal.SIGCONT)
