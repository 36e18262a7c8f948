"""Durable actors, workflows and replicated state for Ray that survive process and node crashes.

import ray
from paxos_ray import launch

ray.init()
island = launch("shop", citizens=3)
visits = island.counter("visits")
visits.increment.remote(1).result()
visits.value()

PYTEST_DONT_REWRITE
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING


def _stop_assertion_rewriting() -> None:
    """Keep pytest from rewriting this package's modules, which is slow.

    pytest marks every package that has a plugin, even under `-p no:paxos_ray`, and offers no public
    way to undo the mark. The marker in the module docstring covers only this file.
    """
    for hook in sys.meta_path:
        if type(hook).__name__ == "AssertionRewritingHook":
            getattr(hook, "_must_rewrite", set()).discard(__name__)


_stop_assertion_rewriting()

from paxos_ray import own_release  # noqa: E402

own_release.keep()

# Importing `released_names` lets the pickles of earlier releases load.
from paxos_ray import lazy, released_names  # noqa: E402, F401

if TYPE_CHECKING:  # `lazy.export` reads these imports
    from paxos_ray.client.flow_control import Backlog as Backlog
    from paxos_ray.client.gather import gather as gather
    from paxos_ray.client.gather import wait as wait
    from paxos_ray.client.gather import wait_async as wait_async
    from paxos_ray.client.read_batches import Consistency as Consistency
    from paxos_ray.client.response import Response as Response
    from paxos_ray.client.streams.event_buffer import Change as Change
    from paxos_ray.core.government import Citizen as Citizen
    from paxos_ray.core.government import Government as Government
    from paxos_ray.core.legislator import Legislator as Legislator
    from paxos_ray.core.position import Position as Position
    from paxos_ray.core.position import Promise as Promise
    from paxos_ray.durable.activity import HostActivity as HostActivity
    from paxos_ray.durable.activity import MethodStats as MethodStats
    from paxos_ray.durable.activity import RunningTurn as RunningTurn
    from paxos_ray.durable.actors import Actors as Actors
    from paxos_ray.durable.checking.api import CallProblem as CallProblem
    from paxos_ray.durable.checking.api import RunCheck as RunCheck
    from paxos_ray.durable.checking.api import check_runs as check_runs
    from paxos_ray.durable.collections.dict import DurableDict as DurableDict
    from paxos_ray.durable.collections.list import DurableList as DurableList
    from paxos_ray.durable.context import ActorContext as ActorContext
    from paxos_ray.durable.handles import ActorHandle as ActorHandle
    from paxos_ray.durable.hosted import hosted as hosted
    from paxos_ray.durable.inspection import ActorInspection as ActorInspection
    from paxos_ray.durable.inspection import ActorTimer as ActorTimer
    from paxos_ray.durable.inspection import StoredCollection as StoredCollection
    from paxos_ray.durable.inspection import StoredObject as StoredObject
    from paxos_ray.durable.inspection import WaitingMessage as WaitingMessage
    from paxos_ray.durable.limits import Limit as Limit
    from paxos_ray.durable.source.options import Source as Source
    from paxos_ray.durable.status import ActorsStatus as ActorsStatus
    from paxos_ray.durable.status import HostStatus as HostStatus
    from paxos_ray.durable.status import LimitStatus as LimitStatus
    from paxos_ray.durable.status import RetentionStatus as RetentionStatus
    from paxos_ray.durable.tenant_key import TenantKey as TenantKey
    from paxos_ray.durable.transient import transient as transient
    from paxos_ray.durable.typed_methods import typed_method as typed_method
    from paxos_ray.durable.workflow_contexts.request import RunRequest as RunRequest
    from paxos_ray.durable.workflow_contexts.run import RunContext as RunContext
    from paxos_ray.durable.workflow_contexts.step import StepContext as StepContext
    from paxos_ray.durable.workflows.api import StepCaller as StepCaller
    from paxos_ray.durable.workflows.api import step as step
    from paxos_ray.durable.workflows.api import workflow as workflow
    from paxos_ray.durable.workflows.moves import RunMove as RunMove
    from paxos_ray.durable.workflows.reports import RunEvent as RunEvent
    from paxos_ray.durable.workflows.reports import RunHistory as RunHistory
    from paxos_ray.durable.workflows.reports import RunOutput as RunOutput
    from paxos_ray.durable.workflows.reports import RunStatus as RunStatus
    from paxos_ray.durable.workflows.reports import RunStep as RunStep
    from paxos_ray.durable.workflows.reports import StepAttempt as StepAttempt
    from paxos_ray.durable.workflows.run import Run as Run
    from paxos_ray.durable.workflows.run import RunFollower as RunFollower
    from paxos_ray.durable.workflows.stored import Stored as Stored
    from paxos_ray.embedding.embed import embed as embed
    from paxos_ray.handles.barrier import Barrier as Barrier
    from paxos_ray.handles.barrier import Inside as Inside
    from paxos_ray.handles.counter import Counter as Counter
    from paxos_ray.handles.election import Election as Election
    from paxos_ray.handles.holding import Holding as Holding
    from paxos_ray.handles.large_map import LargeMap as LargeMap
    from paxos_ray.handles.leader_watch import Leader as Leader
    from paxos_ray.handles.leader_watch import Observation as Observation
    from paxos_ray.handles.list import List as List
    from paxos_ray.handles.local_answer import LocalAnswer as LocalAnswer
    from paxos_ray.handles.local_copy import LocalCopy as LocalCopy
    from paxos_ray.handles.locks import Lock as Lock
    from paxos_ray.handles.locks import Semaphore as Semaphore
    from paxos_ray.handles.log_stream import Stream as Stream
    from paxos_ray.handles.map import Map as Map
    from paxos_ray.handles.messages import DeadMessage as DeadMessage
    from paxos_ray.handles.messages import Messages as Messages
    from paxos_ray.handles.objects import Handle as Handle
    from paxos_ray.handles.objects import typed as typed
    from paxos_ray.handles.queue import Queue as Queue
    from paxos_ray.handles.queue import Taken as Taken
    from paxos_ray.handles.rate_limiter import Rate as Rate
    from paxos_ray.handles.rate_limiter import RateGrant as RateGrant
    from paxos_ray.handles.rate_limiter import RateLimiter as RateLimiter
    from paxos_ray.handles.sequence import Sequence as Sequence
    from paxos_ray.handles.set import Set as Set
    from paxos_ray.handles.shares import Share as Share
    from paxos_ray.handles.typed import UnreadableValue as UnreadableValue
    from paxos_ray.handles.watch import Watch as Watch
    from paxos_ray.island.archives.access import archived as archived
    from paxos_ray.island.backups.verification import Verification as Verification
    from paxos_ray.island.backups.verification import verify as verify
    from paxos_ray.island.island import Island as Island
    from paxos_ray.island.launch import launch as launch
    from paxos_ray.island.launch import restore as restore
    from paxos_ray.island.ray_cluster import Cluster as Cluster
    from paxos_ray.island.ray_cluster import NoCluster as NoCluster
    from paxos_ray.island.ray_cluster import Task as Task
    from paxos_ray.island.ray_cluster import TaskFailed as TaskFailed
    from paxos_ray.island.ray_cluster import connected as connected
    from paxos_ray.island.ray_cluster import embedded as embedded
    from paxos_ray.island.ray_cluster import start as start
    from paxos_ray.island.recovery import prospect as prospect
    from paxos_ray.island.recovery import recover as recover
    from paxos_ray.island.recovery_plan import Missing as Missing
    from paxos_ray.island.recovery_plan import Prospect as Prospect
    from paxos_ray.island.recovery_plan import Survivor as Survivor
    from paxos_ray.island.status import ArchiveStatus as ArchiveStatus
    from paxos_ray.island.status import CitizenStatus as CitizenStatus
    from paxos_ray.island.status import IslandStatus as IslandStatus
    from paxos_ray.island.status import NodeStatus as NodeStatus
    from paxos_ray.island.stored_islands import StoredFile as StoredFile
    from paxos_ray.island.stored_islands import StoredIsland as StoredIsland
    from paxos_ray.island.stored_islands import erase as erase
    from paxos_ray.island.stored_islands import stored_islands as stored_islands
    from paxos_ray.machines.classes.decorators import query as query
    from paxos_ray.machines.classes.decorators import replicated as replicated
    from paxos_ray.machines.classes.decorators import shrinks as shrinks
    from paxos_ray.machines.context import Context as Context
    from paxos_ray.machines.context import context as context
    from paxos_ray.machines.errors import ActorErased as ActorErased
    from paxos_ray.machines.errors import ActorExists as ActorExists
    from paxos_ray.machines.errors import AlreadyDeployed as AlreadyDeployed
    from paxos_ray.machines.errors import CannotSnapshot as CannotSnapshot
    from paxos_ray.machines.errors import CircularCall as CircularCall
    from paxos_ray.machines.errors import ClassNeeded as ClassNeeded
    from paxos_ray.machines.errors import ConfiguredOtherwise as ConfiguredOtherwise
    from paxos_ray.machines.errors import ConstantChanged as ConstantChanged
    from paxos_ray.machines.errors import DoNotRetry as DoNotRetry
    from paxos_ray.machines.errors import HandleLost as HandleLost
    from paxos_ray.machines.errors import HostCrashed as HostCrashed
    from paxos_ray.machines.errors import IdempotencyConflict as IdempotencyConflict
    from paxos_ray.machines.errors import InvalidArguments as InvalidArguments
    from paxos_ray.machines.errors import InvalidClass as InvalidClass
    from paxos_ray.machines.errors import IslandFull as IslandFull
    from paxos_ray.machines.errors import IslandHeld as IslandHeld
    from paxos_ray.machines.errors import MachineError as MachineError
    from paxos_ray.machines.errors import MigrationChanged as MigrationChanged
    from paxos_ray.machines.errors import MigrationFailed as MigrationFailed
    from paxos_ray.machines.errors import NestedCall as NestedCall
    from paxos_ray.machines.errors import NoContext as NoContext
    from paxos_ray.machines.errors import NotHeld as NotHeld
    from paxos_ray.machines.errors import OperationFailed as OperationFailed
    from paxos_ray.machines.errors import OutOfRange as OutOfRange
    from paxos_ray.machines.errors import QueryWrites as QueryWrites
    from paxos_ray.machines.errors import QueueFull as QueueFull
    from paxos_ray.machines.errors import RemoteTraceback as RemoteTraceback
    from paxos_ray.machines.errors import RunCancelled as RunCancelled
    from paxos_ray.machines.errors import TooLarge as TooLarge
    from paxos_ray.machines.errors import TooManyKeys as TooManyKeys
    from paxos_ray.machines.errors import TooManyMessages as TooManyMessages
    from paxos_ray.machines.errors import TurnCancelled as TurnCancelled
    from paxos_ray.machines.errors import UnknownActor as UnknownActor
    from paxos_ray.machines.errors import UnknownMethod as UnknownMethod
    from paxos_ray.machines.errors import UnknownObject as UnknownObject
    from paxos_ray.machines.errors import UnknownRun as UnknownRun
    from paxos_ray.machines.errors import WrongKind as WrongKind
    from paxos_ray.machines.errors import WrongRunState as WrongRunState
    from paxos_ray.machines.errors import WrongValue as WrongValue
    from paxos_ray.machines.replica.log_entries import LogEntry as LogEntry
    from paxos_ray.machines.replica.log_entries import LogOperation as LogOperation
    from paxos_ray.machines.values.checks import Duration as Duration
    from paxos_ray.remote_clients.attach import attach as attach
    from paxos_ray.storage.archives.layout import ArchivedSpan as ArchivedSpan
    from paxos_ray.storage.backups.backup_file import Backup as Backup
    from paxos_ray.transport.ray_calls import islands as islands
    from paxos_ray.wire.errors import CannotRecord as CannotRecord
    from paxos_ray.wire.errors import ClusterTooSmall as ClusterTooSmall
    from paxos_ray.wire.errors import EntryGone as EntryGone
    from paxos_ray.wire.errors import EventsGone as EventsGone
    from paxos_ray.wire.errors import FewCitizens as FewCitizens
    from paxos_ray.wire.errors import InvalidArgument as InvalidArgument
    from paxos_ray.wire.errors import IslandError as IslandError
    from paxos_ray.wire.errors import IslandReplaced as IslandReplaced
    from paxos_ray.wire.errors import IslandShutDown as IslandShutDown
    from paxos_ray.wire.errors import MissingFiles as MissingFiles
    from paxos_ray.wire.errors import NameTaken as NameTaken
    from paxos_ray.wire.errors import NoQuorum as NoQuorum
    from paxos_ray.wire.errors import NotAdmitted as NotAdmitted
    from paxos_ray.wire.errors import NotDeterministic as NotDeterministic
    from paxos_ray.wire.errors import NotEnoughCitizens as NotEnoughCitizens
    from paxos_ray.wire.errors import NotStored as NotStored
    from paxos_ray.wire.errors import OutcomeUnknown as OutcomeUnknown
    from paxos_ray.wire.errors import Overloaded as Overloaded
    from paxos_ray.wire.errors import PaxosError as PaxosError
    from paxos_ray.wire.errors import ProcessForked as ProcessForked
    from paxos_ray.wire.errors import RayNotInitialised as RayNotInitialised
    from paxos_ray.wire.errors import RecoveryRefused as RecoveryRefused
    from paxos_ray.wire.errors import SecretNeeded as SecretNeeded
    from paxos_ray.wire.errors import SharedDisk as SharedDisk
    from paxos_ray.wire.errors import SharedNodes as SharedNodes
    from paxos_ray.wire.errors import ShortRetention as ShortRetention
    from paxos_ray.wire.errors import StorageError as StorageError
    from paxos_ray.wire.errors import Superseded as Superseded
    from paxos_ray.wire.errors import TimedOut as TimedOut
    from paxos_ray.wire.errors import TimersPending as TimersPending
    from paxos_ray.wire.errors import UnknownIsland as UnknownIsland
    from paxos_ray.wire.errors import UnsupportedRay as UnsupportedRay
    from paxos_ray.wire.errors import UpgradeNeeded as UpgradeNeeded
    from paxos_ray.wire.errors import ValueLost as ValueLost
    from paxos_ray.wire.errors import ValuesMissing as ValuesMissing
    from paxos_ray.wire.errors import WrongSecret as WrongSecret
    from paxos_ray.wire.errors import WrongVersion as WrongVersion
    from paxos_ray.wire.events import IslandEvent as IslandEvent
    from paxos_ray.wire.reports import Divergence as Divergence
    from paxos_ray.wire.settings import Autoscale as Autoscale
    from paxos_ray.wire.settings import Limits as Limits
    from paxos_ray.wire.urls import redact_url as redact_url
    from paxos_ray.wire.version import __version__ as __version__

# `system` raises a clear error on Windows.
lazy.export(
    globals(), requires="paxos_ray.system", NestedObjectRef="paxos_ray.transport.object_refs"
)


def _prepare_ray_for_source() -> None:
    """Pass source versions to Ray tasks, if Ray is running.

    Hosts, detached steps and test islands all need this, but their layers cannot import Ray.
    """
    if "ray" in sys.modules and sys.modules["ray"].is_initialized():
        from paxos_ray.hosting.task_versions import pass_versions_to_tasks

        pass_versions_to_tasks()


import_module("paxos_ray.durable.source").before_import.append(_prepare_ray_for_source)
