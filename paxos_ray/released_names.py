"""The names that earlier releases pickled for classes and functions that have since moved.

A pickle refers to a class or function by module and name. These names appear in stored state, in
the classes of actors that Ray restarts, and in data that releases exchange during an upgrade. They
are also part of the digests of user objects and classes.

Each name in the table therefore remains importable from its released module, which exists only in
`sys.modules`, and `digest_name` returns the released name for digests. If earlier releases must
also be able to read new pickles, the current module calls `keep_names`.
"""

import sys
from collections.abc import Callable
from importlib import import_module
from types import FunctionType, ModuleType
from typing import Any

PACKAGE = "paxos_ray"

_TABLE = """
actors.audit                wire.reports                        Divergence
actors.authority            wire.signing                        Authority=Credentials
actors.autoscale            wire.settings                       Autoscale
actors.board                wire.messages                       Want=EventRequest
actors.citizen              citizen.legacy_methods              Citizen=FormerCitizen
actors.citizen              wire.reports                        Introduction Portrait=CitizenReport
actors.clients              transport.registry                  client=connect
actors.cluster              island.ray_cluster                  Cluster NoCluster Task TaskFailed
actors.cluster              island.ray_cluster                  connected embedded start
actors.coordinator          coordinator.coordinator             Coordinator CoordinatorActor
actors.coordinator          wire.reports                        Progress Survey=IslandReport
actors.deputy               coordinator.deputy                  Deputy DeputyActor
actors.doors                citizen.actor                       CitizenActor
actors.errors               wire.errors                         CannotRecord ClusterTooSmall
actors.errors               wire.errors                         EntryGone EventsGone FewCitizens
actors.errors               wire.errors                         IslandError IslandReplaced
actors.errors               wire.errors                         IslandShutDown NameTaken NoQuorum
actors.errors               wire.errors                         NotAdmitted NotEnoughCitizens
actors.errors               wire.errors                         OutcomeUnknown Overloaded
actors.errors               wire.errors                         ProcessForked RayNotInitialised
actors.errors               wire.errors                         RecoveryRefused SecretNeeded
actors.errors               wire.errors                         SharedNodes Superseded TimedOut
actors.errors               wire.errors                         UnknownIsland UpgradeNeeded
actors.errors               wire.errors                         WrongSecret WrongVersion
actors.gate                 client.flow_control                 Backlog
actors.growing              wire.fields                         fit=from_fields
actors.growing              wire.fields                         fit_model=model_from_fields
actors.guard                transport.rpc                       pack_answer unpack
actors.handles              handles.counter                     Counter
actors.handles              island.legacy_handles               _counter=counter
actors.heritage             citizen.legacy_methods              Forebear=FormerCitizen
actors.heritage             wire.reports                        Estate=InitialState Identity
actors.heritage             wire.reports                        Statement=Holdings
actors.island               island.island                       Island
actors.island               remote_clients.attach               attach
actors.island               island.legacy_handles               enter
actors.island               transport.ray_calls                 islands
actors.keeping              wire.reports                        Digests
actors.launching            island.launch                       launch
actors.loading              wire.reports                        Stage=InstallProgress
actors.objects              handles.objects                     Handle
actors.objects              island.legacy_handles               _handle=deployed
actors.placement            wire.reports                        Node
actors.post                 client.streams.event_buffer         Change
actors.prospect             island.recovery_plan                Missing Prospect Survivor
actors.recovery             island.recovery                     prospect recover
actors.references           transport.object_refs               NestedObjectRef
actors.response             client.response                     Response
actors.settings             wire.settings                       Limits Settings Wish=TargetSize
actors.several              client.gather                       gather wait wait_async
actors.standard.barrier     handles.barrier                     Barrier Inside
actors.standard.base        island.legacy_handles               _again=standard
actors.standard.deeds       handles.holding                     Holding
actors.standard.election    handles.election                    Election
actors.standard.lock        handles.locks                       Lock
actors.standard.map         handles.map                         Map
actors.standard.observation handles.leader_watch                Leader Observation
actors.standard.queue       handles.queue                       Queue Taken
actors.standard.semaphore   handles.locks                       Semaphore
actors.standard.sequence    handles.sequence                    Sequence
actors.status               island.status                       CitizenStatus IslandStatus
actors.status               island.status                       NodeStatus
actors.stream               handles.log_stream                  Stream
actors.tail                 wire.messages                       Extract=LogExtract Record
actors.watch                handles.watch                       Watch
actors.wire                 wire.codec                          VERSION
actors.wire                 wire.messages                       Answer=ClientAnswer Bundle
actors.wire                 wire.messages                       Call=RelayedCall Glance=QueryAnswer
actors.wire                 wire.messages                       Look=QueryRequest
actors.wire                 wire.messages                       Opening=SessionOpened
actors.wire                 wire.messages                       Result=CallResult
actors.wire                 wire.messages                       Roster=ReplicaRoster
actors.wire                 wire.messages                       Turn=TurnResult
chaos.verdict               chaos.checks                        Check
citizen.archiving           citizen.legacy_methods              Archiving=FormerCitizen
citizen.copying             citizen.legacy_methods              Copying=FormerCitizen
citizen.earlier             citizen.legacy_methods              Earlier=FormerCitizen
citizen.large_values        citizen.legacy_methods              KeepingValues=FormerCitizen
citizen.reporting           citizen.legacy_methods              Reporting=FormerCitizen
citizen.storing             citizen.legacy_methods              Storing=FormerCitizen
client.answer               client.ready_response               Answer
client.link                 client.interfaces                   CallFailed ConnectionLost NoAnswer
client.link                 client.interfaces                   ProcessEnded ProcessLost
durable.code.task_errors    machines.user_code.exceptions       _Unregistered
durable.code.text_loading   machines.user_code.text_loading     current evaluate make_function
durable.code.text_loading   machines.user_code.text_loading     module_with set_variables
durable.host.state_pickling durable.states.state_pickling       _NoFinalizer stored_code
durable.step_processes      durable.runtime.step_processes      StepJob
durable.workflows.contexts  durable.workflow_contexts.run       RunContext
durable.workflows.contexts  durable.workflow_contexts.step      StepContext
embedding.clients.folder_client remote_clients.routing_client   folder_client
embedding.clients.island    remote_clients.island               ClientIsland GatewayIsland
handles.map                 handles.former_methods              _Transaction=FormerMethod
handles.map_methods         handles.former_methods              Increment=FormerMethod
handles.queue               handles.former_methods              _Settling=FormerMethod
handles.queue               handles.former_methods              _SettlingCall=FormerCall
handles.queue_methods       handles.former_methods              Ask=FormerMethod Cancel=FormerMethod
handles.queue_methods       handles.former_methods              Request=FormerMethod
handles.queue_methods       handles.former_methods              Settling=FormerMethod
handles.queue_methods       handles.former_methods              State=FormerMethod
handles.queue_methods       handles.former_methods              Tickets=FormerMethod
handles.set                 handles.former_methods              _Page=FormerMethod
handles.standard            handles.former_methods              Call=FormerCall Change=FormerMethod
handles.standard            handles.former_methods              Query=FormerMethod
handles.waiting             handles.steps                       NotSent
machines.barrier            machines.standard.barrier           Barrier
machines.counter            machines.standard.counter           Counter
machines.election           machines.standard.election          Election
machines.exceptions         machines.user_code.exceptions       _remade
machines.grants             handles.former_methods              Grants=FormerPart Held=FormerPart
machines.items              handles.former_methods              Items=FormerPart
machines.jobs               handles.former_methods              Jobs=FormerPart
machines.journal            machines.replica.log_entries        LogEntry LogOperation
machines.likeness           machines.pickling.structural_digest _Empty
machines.list               machines.standard.list              List
machines.lock               machines.standard.lock              Lock
machines.map                machines.standard.map               Map
machines.numbered           handles.former_methods              Numbered=FormerPart
machines.pickling.by_name   machines.user_code.by_name          fill_function inner_function
machines.pickling.by_name   machines.user_code.by_name          named_member
machines.pickling.by_name   machines.user_code.stored_code      load_code
machines.pickling.changed_classes machines.user_code.changed_classes Mismatch
machines.pickling.exceptions machines.user_code.exceptions      _AlsoOperationFailed
machines.pickling.outlines  machines.user_code.outlines         stand_in
machines.pickling.structural_digest machines.user_code.digests.structural_digest _Empty
machines.queue              machines.standard.queue             Queue
machines.replica            machines.replica.replica            Applied Replica
machines.replicated         machines.classes.decorators         query replicated
machines.semaphore          machines.standard.semaphore         Semaphore
machines.sequence           machines.standard.sequence          Sequence
machines.set                machines.standard.set               Set
machines.standard           machines.standard.base              Standard
machines.standard           handles.former_methods              Method=FormerPart
machines.travel             machines.user_code.by_value         add_former_names resolve
machines.travel             machines.user_code.by_value         start_sharing
machines.values             handles.former_methods              Kind=FormerPart V=FormerPart
machines.values             handles.former_methods              is_plain=FormerPart
simulation.diagram          recording.diagram                   Diagram
simulation.guarantees       simulation.histories.read_guarantees Broken
simulation.histories        simulation.histories.history        HistoryRecorder InvalidHistory
simulation.histories        simulation.histories.history        Operation
simulation.recording        recording.recorder                  Recorder Recording
simulation.records          recording.files                     Damaged NotARecord OtherVersion
simulation.records          recording.files                     RecordError RecordExists RecordFile
simulation.records          recording.files                     Torn Unrecordable
simulation.replay           recording.replay                    Difference Replayed
simulation.unknown          simulation.histories.indeterminate_calls TooManyOrders
simulation.windows          simulation.histories.counterexample Window
island.archive              island.archives.access              archived _try_on_node
storage.archive             storage.archives.layout             ArchivedSpan
storage.backup              storage.backups.backup_file         Backup
storage.survey              storage.inventory                   Place=NodeDirectory StoredCitizen
storage.survey              storage.inventory                   look=inspect_directory
wire.story                  wire.events                         IslandEvent
"""
"""Each row lists the released module, the current module and the names that moved.

Modules are relative to `paxos_ray`. A renamed object is written `Released=Current`.
"""

_STILL_PRESENT = (
    "handles.map",
    "handles.map_methods",
    "handles.queue",
    "handles.queue_methods",
    "handles.set",
    "handles.standard",
    "machines.replica",
    "machines.standard",
    "machines.values",
    "simulation.histories",
)
"""Released modules whose names a module or package still has. These call `serve_names`."""

NAMES: dict[str, dict[str, tuple[str, str]]] = {}
"""Maps each released module and name to the current module and name."""

for _row in _TABLE.strip().splitlines():
    _released, _present, *_names = _row.split()
    for _name in _names:
        _old, _, _new = _name.partition("=")
        NAMES.setdefault(f"{PACKAGE}.{_released}", {})[_old] = f"{PACKAGE}.{_present}", _new or _old


def _finder(released: str) -> Callable[[str], Any]:
    """Return a released module's `__getattr__`, which imports from the current modules."""
    names = NAMES.get(released, {})

    def find(name: str) -> Any:
        if name == "__file__":  # `inspect` asks every module for it, so it must import nothing
            for module, _ in names.values():
                if module in sys.modules:
                    return sys.modules[module].__file__
        if name not in names:
            raise AttributeError(f"module {released!r} has no attribute {name!r}")
        module, present = names[name]
        found = vars(sys.modules[released])[name] = getattr(import_module(module), present)
        return found

    return find


def serve_names(module: str) -> None:
    """Let a module that still exists serve its released names, hidden from type checkers."""
    vars(sys.modules[module])["__getattr__"] = _finder(module)


# Cloudpickle pickles a class by name only if its module is already in `sys.modules`.
# If a pickle is what first imports the package, the module's parents must exist too.
_PARENTS = "actors", "actors.standard", "embedding.clients", "machines.pickling"
for _name in (*(f"{PACKAGE}.{_parent}" for _parent in _PARENTS), *NAMES):
    if _name.removeprefix(f"{PACKAGE}.") not in _STILL_PRESENT:
        sys.modules[_name] = ModuleType(_name)
        vars(sys.modules[_name]).update(__getattr__=_finder(_name), __path__=[])


_DIGEST_NAMES = {
    f"{module}.{present}": f"{released}.{old}"
    for released, names in NAMES.items()
    # For these, digests use the name that `keep_names` assigns.
    if not released.startswith(f"{PACKAGE}.actors.")
    for old, (module, present) in names.items()
}


def digest_name(named: type | FunctionType) -> str:
    """Return the dotted name that digests use for an installed class or function.

    The name stays the same when the class or function moves within this package.
    """
    name = f"{named.__module__}.{named.__qualname__}"
    return _DIGEST_NAMES.get(name, name)


def keep_names(module: str) -> None:
    """Give a module's classes and functions the names that every release can import.

    Those in the table get their released names. Exported exceptions and warnings get their public
    names, such as `paxos_ray.TimedOut`, because tracebacks display them. Call this at the end of a
    module, passing the module's own name.
    """
    known = {
        name: value for name, value in vars(sys.modules[module]).copy().items() if name[:2] != "__"
    }
    exported = [known[name] for name in sys.modules[PACKAGE].__all__ if name in known]
    errors = [cls for cls in exported if isinstance(cls, type) and issubclass(cls, BaseException)]
    own_errors = [cls for cls in errors if cls.__module__ == module]
    for released, names in NAMES.items():
        listed = {old: known[new] for old, (present, new) in names.items() if present == module}
        if listed:  # annotations are resolved in a class's `__module__`
            vars(sys.modules[released]).update(known | listed)
        for old, named in listed.items():
            if isinstance(named, type | FunctionType):
                _rename(named, released, old)
    for cls in own_errors:
        _DIGEST_NAMES[f"{PACKAGE}.{cls.__qualname__}"] = digest_name(cls)
        cls.__module__ = PACKAGE


def _rename(named: type | FunctionType, module: str, name: str) -> None:
    named.__module__, named.__qualname__ = module, name
    for method in vars(named).copy().values():  # the pickle of an actor's class names each method
        # A library may share one function among all its users' classes, as `dataclasses` does.
        if isinstance(method, FunctionType) and str(method.__module__).startswith(f"{PACKAGE}."):
            method.__module__, method.__qualname__ = module, f"{name}.{method.__name__}"
