"""Clients on a real Ray cluster that record their calls and the log for the simulator's checkers.

The history includes every call that reaches the client, from any handle or method (a plain call, a
blocking call or a `with` block). It records when the call was made and answered, its result, and
the session and numbers it was sent to the log with.
"""

import asyncio
from collections.abc import Coroutine, Sequence
from concurrent.futures import wait
from random import Random
from typing import Any, TypeVar

from paxos_ray import Island, IslandShutDown, OutcomeUnknown, Position
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.leader_calls import LeaderCall as Sent
from paxos_ray.client.read_batches import Consistency
from paxos_ray.client.response import Response
from paxos_ray.client.streams.log_reader import LogReader
from paxos_ray.core.log import Entry
from paxos_ray.handles import background
from paxos_ray.machines.operations import Operation as Call
from paxos_ray.machines.operations import kind_in_name
from paxos_ray.simulation.histories.exactly_once import OperationId, find_violations
from paxos_ray.simulation.histories.history import (
    CounterModel,
    HistoryRecorder,
    OpenCall,
    Operation,
)
from paxos_ray.simulation.histories.linearizability import check
from paxos_ray.transport.link import RayLink
from tests.simulator.workloads.clients import PendingWrite
from tests.simulator.workloads.models import MODELS, Refusal
from tests.simulator.workloads.random_calls import untimed
from tests.support.object_histories import Replay, applied_calls, as_modeled, history
from tests.support.object_invariants import broken

T = TypeVar("T")

SOON_S = 90.0
LIMIT = 200_000
"""The maximum number of configurations to visit when checking one history."""


class Witness(Client):
    """A client with its own session, even if this process has other clients."""

    def __init__(self, name: str, island: Island, recorder: HistoryRecorder) -> None:
        self.name = name
        self.writes: list[PendingWrite] = []
        self.reads: list[OpenCall] = []
        self._recorder = recorder
        self._responses: list[Response[Any]] = []
        self._places: dict[Response[Any], list[OperationId]] = {}
        super().__init__(RayLink(island.name, island._client.coordinator))

    def _write_admitted(self, operation: Call, weight: int) -> Response[Any]:
        name, method, arguments = call = _meant(operation)
        open = self._recorder.begin(self.name, name, method, *arguments)
        write = PendingWrite(self.name, call, open=open)
        self.writes.append(write)
        response = super()._write_admitted(operation, weight)
        write.operation_ids = self._places.setdefault(response, write.operation_ids)
        self._record_when_done(response, open, method, write)
        return response

    def _read_admitted(self, query: Call, weight: int, consistency: Consistency) -> Response[Any]:
        assert consistency == "linearizable", "for other reads there are other checkers"
        name, method, arguments = _meant(query)
        open = self._recorder.begin(self.name, name, method, *arguments)
        self.reads.append(open)
        response = super()._read_admitted(query, weight, consistency)
        self._record_when_done(response, open, method, None)
        return response

    def _send(self, call: Sent) -> None:
        session, batch = call.session, call.batch
        if session is not None and batch is not None:
            for number, response in enumerate(batch.responses, batch.first):
                places = self._places.setdefault(response, [])
                if (session.name, number) not in places:
                    places.append((session.name, number))
        super()._send(call)

    def _record_when_done(
        self, response: Response[Any], open: OpenCall, method: str, write: PendingWrite | None
    ) -> None:
        results: list[Any] = []

        def tell() -> None:
            if results:
                return
            if not response.done():  # only the wait was interrupted
                response._call_when_done(tell)
                return
            try:
                results.append(response.result())
            except OutcomeUnknown, IslandShutDown:
                return
            except Exception as error:  # noqa: BLE001 - whatever the object has raised
                results.append(Refusal(type(error).__name__))
            open.returned(untimed(method, results[0]))
            if write is not None:
                write.acknowledged = True
                write.result = results[0]

        self._responses.append(response)
        response._call_when_done(tell)

    def finish(self) -> None:
        """Wait until all calls are answered, including those that withdraw another one."""
        wait(list(background.running_tasks), SOON_S)
        for response in list(self._responses):
            try:
                response.result(SOON_S)
            except TimeoutError:
                raise
            except Exception:  # noqa: BLE001 - already recorded
                continue


def _meant(operation: Call) -> Call:
    """Return the call with the object-kind prefix stripped from its method name."""
    name, method, arguments = operation
    kind = kind_in_name(method)
    return as_modeled((name, method[len(kind) + 1 :], arguments)) if kind else operation


class Log:
    """The entries that are committed from now on."""

    def __init__(self, island: Island) -> None:
        self._reader = LogReader(RayLink(island.name, island._client.coordinator), None)
        self._wait(self._reader.begin())
        self._entries: list[Entry] = []
        self._from = self._reader.cursor.reached

    @staticmethod
    def _wait(reading: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(reading, shared_loop()).result(SOON_S)

    def until(self, position: Position) -> list[Entry]:
        """Wait for the entries up to `position` and return all entries read so far."""
        previous = self._entries[-1].position if self._entries else self._from
        assert previous is not None
        while previous < position:
            for record in self._wait(self._reader.read()):
                entry = Entry(record.position, previous, record.stamp, record.body)
                self._entries.append(entry)
                self._reader.cursor.reached = previous = entry.position
        return self._entries


def judge(
    name: str, kind: str, witnesses: Sequence[Witness], recorder: HistoryRecorder, log: list[Entry]
) -> list[Operation]:
    """Run all of the simulator's checkers on what the witnesses observed of the object `name`.

    Each call must be applied once and return what the model predicts, the history must be
    linearizable, and the guarantees for the object's kind must hold. Return the history so that a
    test can plant an error in it.
    """
    replay = Replay(log)
    found = find_violations(replay.applied, [write for each in witnesses for write in each.writes])
    assert not found, found[:3]
    if kind == "counter":
        operations, model = [o for o in recorder.operations() if o.object == name], CounterModel()
    else:
        calls = applied_calls(recorder, witnesses, replay)  # type: ignore[arg-type]
        items: frozenset[int] = frozenset()
        if kind == "queue":
            ready, taken = replay.query(name, "peek", 10**6), replay.query(name, "deliveries")
            items = frozenset((*(each[0] for each in ready), *(each[1] for each in taken)))
        found = broken(name, calls, replay, items)
        assert not found, found[:3]
        reads = [read for each in witnesses for read in each.reads]
        operations, model = history(recorder, reads, calls, replay), MODELS[kind]  # type: ignore
        assert len(operations) >= len(calls) > 0
    window = check(operations, model, LIMIT)
    assert window is None, str(window)
    return operations


def refuses_what_is_planted(operations: list[Operation], kind: str, chance: Random) -> None:
    """Corrupt one result and check that the history is no longer linearizable."""
    model = CounterModel() if kind == "counter" else MODELS[kind]
    numbered = [n for n, o in enumerate(operations) if o.returned is not None and _number(o)]
    at = chance.choice(numbered)
    wrong = operations[at]._replace(result=_planted(operations[at].result))
    planted = [*operations[:at], wrong, *operations[at + 1 :]]
    assert check(planted, model, LIMIT) is not None, wrong


def _number(operation: Operation) -> bool:
    """Return whether the result contains a number unique to this call, such as a token."""
    method, result = operation.method, operation.result
    if method in ("acquire", "campaign", "take", "arrive"):
        return type(result) is tuple and result[1] is not None
    return method in ("put", "reserve", "increment", "append", "size") and type(result) is int


def _planted(result: Any) -> Any:
    if type(result) is tuple:
        return result[0], result[1] + 10**6, *result[2:]
    return result + 10**6
