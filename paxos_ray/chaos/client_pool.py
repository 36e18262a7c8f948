"""Starts a chaos run's clients across the cluster and replaces any that are lost."""

import threading
from contextlib import suppress
from random import Random

from paxos_ray.chaos import client
from paxos_ray.chaos.checks import CallHistory
from paxos_ray.chaos.random_calls import CALL_TIMEOUT_S, HOME, Load
from paxos_ray.chaos.ray_support import Ledger, nodes
from paxos_ray.island.island import Island
from paxos_ray.island.ray_cluster import Task, TaskFailed, start
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import TimedOut

_POLL_INTERVAL_S = 0.5
_FINISH_TIMEOUT_S = CALL_TIMEOUT_S + 30.0


class ClientPool:
    """Keeps a fixed number of clients running.

    Every other client runs on `home`, this process's node, which faults never hit. The rest run on
    other nodes, if there are any, and can be killed or cut off.
    """

    def __init__(
        self, island: Island, load: Load, clients: int, home: str, history: CallHistory
    ) -> None:
        self._connection = (island.name, island.credentials)
        self._load = load
        self._home = home
        self._history = history
        self._ledger = Ledger.open()
        self._random = Random(f"crew {load.seed}")
        self._tasks: dict[int, Task[None]] = {}
        self._incarnations = dict.fromkeys(range(clients), 0)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._supervise, name="crew", daemon=True)

    def begin(self) -> None:
        """Start all clients, and a thread that replaces lost ones."""
        for slot in self._incarnations:
            self._start(slot)
        self._thread.start()

    def end(self) -> None:
        """Tell all clients to exit, wait for them, and collect their final reports."""
        self._stop.set()
        if self._thread.is_alive():  # not running if a client failed to start
            self._thread.join()
        with suppress(TimedOut):  # if closing fails, clients exit on their own later
            self._ledger.close()
        deadline = Deadline(_FINISH_TIMEOUT_S)
        for task in self._tasks.values():
            self._await_client(task, deadline.left_s(at_least=0.1))
        self._collect_reports(10.0)

    def _supervise(self) -> None:
        while not self._stop.wait(_POLL_INTERVAL_S):
            self._collect_reports(_POLL_INTERVAL_S)
            for slot, task in list(self._tasks.items()):
                if task.ready():
                    with suppress(TimedOut):  # retried on the next poll
                        self._start(slot)
                        self._await_client(task, 0.1)

    def _start(self, slot: int) -> None:
        others = [node.id for node in nodes() if node.id != self._home]
        at_home = not others or slot % 2 == 0
        node = self._home if at_home else self._random.choice(others)
        name = f"{HOME if at_home else 'away'}-{slot}.{self._incarnations[slot]}"
        self._incarnations[slot] += 1
        arguments = (*self._connection, name, self._load, self._ledger)
        self._tasks[slot] = start(client.run, *arguments, node_id=node, num_cpus=0)

    def _collect_reports(self, timeout_s: float) -> None:
        with suppress(TimedOut):
            self._history.add(self._ledger.take(timeout_s))

    def _await_client(self, task: Task[None], timeout_s: float) -> None:
        try:
            task.result(timeout_s)
        except TaskFailed, TimedOut:
            return  # killed by a fault; its calls are in the history
        except Exception as error:  # noqa: BLE001 - the checks at the end report it
            self._history.add([f"{type(error).__name__}: {error}"])
