"""The user side of a simulated host: a class, its states, and its method runner.

The real `Activations` runs and replays the simulated workflows, and reaches user code only through
a `Runner`. These classes implement the parts of it that workflows use, without pickled code or
threads. An actor's state is just the ledger's number for the run that produced it, so a lost or
stale state shows up as a wrong number.
"""

import pickle
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, NamedTuple

from paxos_ray.client.home import IslandId
from paxos_ray.durable.collections.owner import ActorCollections
from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.protocol import NO_RESULT, encode_error
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.state.storing import Instance
from paxos_ray.durable.workflows import journal
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.standard.backlog import MAX_WAITING
from paxos_ray.machines.user_code.exceptions import raised_here
from tests.simulator.workloads.actor_collections import new_collections
from tests.simulator.workloads.actor_ledger import GROUP, Run
from tests.simulator.workloads.workflow_ledger import (
    OLD_STATE,
    WORKFLOW,
    WorkflowIsland,
)
from tests.simulator.workloads.workflow_methods import ISLAND, Code, SimulatedActor
from tests.simulator.world.monitor import Violation


class _Class:
    """The `ActorClass` of a `SimulatedActor`. Each argument and signal is a number."""

    name = SimulatedActor.__name__
    fingerprint = ""
    version = ""
    workflows = frozenset([WORKFLOW])
    transients = ()

    def __init__(self, generation: int, is_pinned: bool) -> None:
        self.generation = generation
        self.layouts: Mapping[Any, Any] = {}
        self.field_defaults: Mapping[str, Any] = {}
        self.pinned = self.workflows if is_pinned else ()
        self.functions: Mapping[str, Callable[..., Any]] = {WORKFLOW: SimulatedActor.work}

    def import_guard(self) -> None:
        return None

    def strictly(self) -> _Class:
        return self

    def arguments(self, payload: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]:
        return (int(payload),), {}

    def mismatch_in(self, payload: bytes) -> str:
        return ""

    def pack_value(self, value: Any) -> bytes:
        return pickle.dumps(value)

    def load_value(self, packed: bytes, version: int) -> Any:
        return pickle.loads(packed)

    def load_error(self, packed: bytes, traceback: str) -> Exception | None:
        return raised_here(packed)


class _States:
    """The `StateWriter` of actors whose states are the numbers of runs in the ledger."""

    def __init__(self, island: WorkflowIsland, version: int) -> None:
        self._runs = island.ledger.runs
        self._version = version

    def new_collections(self) -> ActorCollections:
        return new_collections()

    def outcome(
        self,
        turn: Turn,
        instance: Instance,
        context: ActorContext,
        reply: bytes,
        before: list[ItemChanges] | None,
    ) -> Outcome:
        actor: SimulatedActor = instance.object
        if not actor.has_returned:  # the ledger counts a run once, however often it continues
            return Outcome(NO_RESULT)
        number = len(self._runs) + 1
        timers = self._runs[actor.state].timers if actor.state else {}
        self._runs[number] = Run(actor.history.job, actor.state, number, timers)
        return Outcome(NO_RESULT, state=b"%d" % number, version=self._version)


class SimulatedRunner:
    """The `Runner` for one version in a simulated host.

    Args:
        code_of: Returns the code for any version.
        on_load: Called with each actor that a run loads.
        offset_ms: How far the host's wall clock is ahead of simulated time.
    """

    def __init__(
        self,
        island: WorkflowIsland,
        version: int,
        code_of: Callable[[int], Code],
        on_load: Callable[[SimulatedActor], None],
        offset_ms: int,
    ) -> None:
        self._ledger = island.ledger
        self._log = island
        self._clock = island.clock
        self._code_of = code_of
        self._on_load = on_load
        self.version = version
        self._offset_ms = offset_ms
        self.code = _Class(version, code_of(version).is_pinned)
        self.states = _States(island, version)
        self.name = GROUP
        self.id = GROUP
        self.island: Any = SimpleNamespace(name=ISLAND.name)  # no method asks it for handles
        self.island_id = ISLAND
        self.is_own: Mapping[IslandId, bool] = {ISLAND: True}
        self.functions = self.code.functions
        self.max_waiting = MAX_WAITING
        self.application: Any = None
        self.schedules: Any = None  # no simulated method sets one

    def full(self) -> Mapping[str, int]:
        """Return an empty mapping, since no store is ever full."""
        return {}

    def keys_for(self, invocation: object, call_id: str) -> None:
        """Return no keys, since only workflows and steps have a context here."""

    def warn(self, text: str) -> None:
        """Fail, since no simulated method should cause a warning."""
        raise AssertionError(f"no simulated method gives a reason to warn: {text}")

    def report_unread(self, key: str, run_id: str, names: list[str]) -> None:
        """Count a run that ended with unread signals."""
        self._ledger.counts["unread signals logged"] += 1

    def report_mistake(self, key: str, run_id: str, text: str, *values: object) -> None:
        """Ignore a hint for the user."""

    def now_ms(self) -> int:
        """Return the host's wall-clock time."""
        return self._offset_ms + self._clock.now

    def run(self, turn: Turn) -> Outcome:
        """Create or migrate an actor."""
        if turn.kind is not TurnKind.ACTIVATION and self._ledger.happens("constructor raises"):
            self._ledger.note_failure(turn)
            return Outcome(encode_error(InvalidArguments("no actor")), "no actor")
        return Outcome(NO_RESULT, state=turn.actor.state or b"0", version=self.version)

    def needs_migration(self, actor: Actor) -> bool:
        """Return whether this version migrates states and the actor's version is older."""
        return self._code_of(self.version).migrates and actor.version < self.version

    def load(self, turn: Turn, instance: Instance) -> None:
        """Give the instance a new actor with the stored state."""
        assert turn.journal is not None
        code = self._code_of(self.version)
        earlier = self._code_of(turn.journal.version.version or self.version)
        # Code is compatible with a run only if it takes the same steps as the code that the run
        # last used.
        code = code._replace(fits=code.fits and code.shape == earlier.shape)
        instance.object = SimulatedActor(self._ledger, code, int(turn.actor.state or 0))
        if turn.actor.version > self.version:
            instance.object.violation = Violation(OLD_STATE, f"{self.version} loads {turn.actor}")
        self._on_load(instance.object)

    def read_items(self, turn: Turn, request: PageRequest) -> ItemsPage:
        """Fail, since no simulated workflow has collections."""
        raise AssertionError("no simulated workflow has collections")

    def read_checkpoint(self, turn: Turn, tag: str) -> None:
        """Do nothing, since every version can load every checkpoint."""

    def pack_arguments(self, method: str, args: tuple[Any, ...]) -> bytes:
        """Serialize the single argument that a run continues with."""
        return pickle.dumps(args[0], 5)

    def pack_result(self, result: int, limit: int) -> bytes:
        """Serialize a run's reply."""
        return b"%d" % result


class _RunInstance(NamedTuple):
    loaded: LoadedRun


class SimulatedActivations(Activations):
    """The real `Activations`, with seeded randomness.

    `loaded` keeps every loaded run alive. Otherwise, the garbage collector would close their
    coroutines at times that the seed does not control.
    """

    def __init__(
        self,
        island: WorkflowIsland,
        runner: SimulatedRunner,
        runner_of: Callable[[int], SimulatedRunner],
        cache_bytes: int,
    ) -> None:
        super().__init__(runner, runner_of, cache_bytes)  # type: ignore[arg-type]
        self._random = island.random
        self.loaded: list[LoadedRun] = []

    def _new_seed(self) -> str:
        """Generate a run seed for journal version 3.

        A seed encodes the journal version, so a different version would change every schedule.
        Version 4 only adds checks on user functions and classes, which simulated runs do not have.
        """
        return journal.seed_for(3, self._random.randbytes(16).hex())

    def _instance_of(self, loaded: LoadedRun) -> object:
        self.loaded.append(loaded)
        return _RunInstance(loaded)
