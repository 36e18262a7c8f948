"""The status of a group of durable actors, and the alarms about actors and messages."""

import shlex
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from operator import add
from typing import Any

from paxos_ray.durable.activity import (
    STALL_S,
    HostActivity,
    MethodStats,
    RunningTurn,
    release_in,
    stall_alarms,
)
from paxos_ray.durable.data.later_fields import gains_fields
from paxos_ray.durable.limits import Limit, limit_in
from paxos_ray.machines.actors.schema.answers import (
    Blockage,
    HostSummary,
    Summary,
    group_summary,
    hosts_in,
    retention_in,
    start_error_in,
)
from paxos_ray.machines.actors.schema.keys import SLOTS, ActorKey, decode_key
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS, LimitDetails, LimitUse
from paxos_ray.machines.actors.schema.retention_rows import DEFAULT_KEEP_S, MAX_KEEP_MS
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.run_rows import FAILED, PAUSED, RunRecord, VersionUse
from paxos_ray.machines.actors.schema.step_rows import (
    AttemptName,
    AttemptRecord,
    StepDeaths,
    name_in,
)
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES, BacklogCounts
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.machines.values.reprs import last_exception
from paxos_ray.wire.events import Alarm, AlarmKind


@gains_fields
@dataclass(frozen=True, slots=True)
class HostStatus:
    """The status of one host.

    Attributes:
        id: The host's ID.
        node_id: The ID of the host's node, or None while the host is starting.
        pid: The host's process ID, or None while the host is starting.
        slots: How many of the group's 128 slots the host owns.
        outdated: Whether the host is about to be replaced because it runs old code, its node is
            being drained, or the island is being renewed.
        activity: The host's last known activity. Only `Island.status` fills this in.
        release: The host's paxos_ray version. None without `activity`.
    """

    id: str
    node_id: str | None
    pid: int | Any  # rarely None, so type checkers should not demand a check
    slots: int
    outdated: bool
    activity: HostActivity | None = field(default=None, compare=False)
    release: str | None = field(default=None, compare=False)


@gains_fields
@dataclass(frozen=True, slots=True)
class LimitStatus:
    """The settings and current usage of a `Limit` or of `max_runs`.

    Attributes:
        at_once: The concurrency limit, if any. A numeric `max_runs` appears here.
        per_minute: The per-minute rate limit, if any.
        running: The number of attempts or runs that count as running.
        last_minute: How many count as started in the last minute, if `per_minute` is set.
        waiting: The number of attempts or runs waiting for the limit.
        rate: The rate limit, if its period is not one minute.
        period_s: The period for `rate`, in seconds.
        in_period: How many count as started in the last period, if `rate` is set.
        each_tenant: The per-tenant limit, if any.
        is_stopped: Whether `Actors.stop_admission` has stopped admission.
    """

    at_once: int | None
    per_minute: int | None
    running: int
    last_minute: int | None
    waiting: int
    rate: int | None = None
    period_s: float | None = None
    in_period: int | None = None
    each_tenant: Limit | None = None
    is_stopped: bool = False


@gains_fields
@dataclass(frozen=True, slots=True)
class RetentionStatus:
    """The status of one retention setting.

    Attributes:
        keep_s: The current retention period in seconds, or None if nothing expires.
        is_default: Whether the period has its default value.
        deleted: The number of runs or actors that have expired since feature level 18.
    """

    keep_s: float | None
    is_default: bool
    deleted: int


@gains_fields
@dataclass(frozen=True, slots=True)
class ActorsStatus:
    """The status of a group of durable actors.

    Attributes:
        name: The group's name.
        class_name: The name of the deployed class.
        version: The current deployment number.
        actors: The number of actors that exist.
        wanted_hosts: The target number of hosts.
        hosts: The current hosts.
        settled: Whether all the wanted hosts exist, run the current code, and together own every
            slot.
        waiting: The number of queued messages.
        dead: The number of dead messages.
        max_waiting: The limit on queued and dead messages combined.
        timers: The number of timers and delayed messages.
        error: Why the last host failed to start, if it did.
        failed_migrations: The first error from each migration that failed for any actor.
        alarms: Problems that hosts have found in the class. A new deployment clears them.
        size_bytes: The approximate memory that the group's states, items and messages use on each
            citizen, in bytes.
        runs: The number of runs in each state, omitting states with no runs. See `RunStatus`.
        limits: The usage of each limit, by name. The limit on runs is named `"max_runs"`.
        versions: For each version that runs still need, the number of `"open"` runs and of
            `"failed"` pinned runs. Queued runs count only if they are pinned.
        retention: The status of `"keep_runs_s"`, `"keep_failed_runs_s"` and `"keep_idle_actors_s"`.
        source: The digest of the current files for a source deployment, otherwise None.
    """

    name: str
    class_name: str
    version: int
    actors: int
    wanted_hosts: int
    hosts: tuple[HostStatus, ...]
    settled: bool
    waiting: int
    dead: int
    max_waiting: int
    timers: int
    error: str | None
    failed_migrations: tuple[str, ...]
    alarms: tuple[str, ...] = ()
    size_bytes: int = 0
    runs: dict[str, int] = field(default_factory=dict, hash=False)
    limits: dict[str, LimitStatus] = field(default_factory=dict, hash=False)
    versions: dict[int, dict[str, int]] = field(default_factory=dict, hash=False)
    retention: dict[str, RetentionStatus] = field(default_factory=dict, hash=False)
    source: str | None = None

    @property
    def running_hosts(self) -> int:
        """The number of hosts that have started."""
        return sum(host.pid is not None for host in self.hosts)

    @property
    def slots_without_host(self) -> int:
        """The number of slots that no host owns. Calls to actors in those slots wait."""
        return SLOTS - sum(host.slots for host in self.hosts)


def status_of(
    name: str, summary: Summary, activity: Mapping[str, Fields] | None = None
) -> ActorsStatus:
    """Build a group's status from its store's `summary` and its hosts' encoded `activity`."""
    hosts = tuple(_host_status(host, summary, activity or {}) for host in hosts_in(summary))
    failed = start_error_in(summary)
    return ActorsStatus(
        name=name,
        class_name=summary["class"],
        version=summary["version"],
        actors=summary["actors"],
        wanted_hosts=summary["wanted"],
        hosts=hosts,
        settled=summary["settled"],
        waiting=summary["waiting"],
        dead=summary["dead"],
        max_waiting=summary["max_waiting"],
        timers=summary["timers"],
        error=None if failed is None else failed.error,
        failed_migrations=tuple(summary["failed migrations"].values()),
        alarms=tuple(summary.get("alarms", ())),
        size_bytes=summary.get("size", 0),
        runs=summary.get("runs", {}),
        limits=limits_in(summary),
        source=summary.get("source"),
        retention={
            setting: RetentionStatus(
                keep_s=each.keep_s if 1000 * each.keep_s < MAX_KEEP_MS else None,
                is_default=each.keep_s == DEFAULT_KEEP_S[setting],
                deleted=each.deleted,
            )
            for setting, each in retention_in(summary).items()
        },
        versions={
            version: parser_of(VersionUse)(use)._asdict()
            for version, use in summary.get("versions", {}).items()
        },
    )


def limits_in(summary: Summary) -> dict[str, LimitStatus]:
    """See `ActorsStatus.limits`."""
    of_runs = {"max_runs": summary["max_runs"]} if "max_runs" in summary else {}
    found = {}
    for name, fields in (of_runs | summary.get("limits", {})).items():
        use = parser_of(LimitUse)(fields)
        last_minute = use.last_minute if use.per_minute else None
        bounds = use.at_once or None, use.per_minute or None
        found[name] = LimitStatus(*bounds, use.running, last_minute, use.waiting)
    for stored_name, row in summary.get("limit_details", {}).items():
        details = parser_of(LimitDetails)(row)
        limit: Any = limit_in(details.bounds)
        name = "max_runs" if stored_name == MAX_RUNS else stored_name
        found[name] = replace(
            found[name],
            rate=limit.rate,
            period_s=limit.period_s,
            in_period=details.in_period if limit.rate else None,
            each_tenant=limit.each_tenant,
            is_stopped=details.is_stopped,
        )
    return found


def _host_status(host: HostSummary, summary: Summary, activity: Mapping[str, Fields]) -> HostStatus:
    is_dismissed = host.id in summary.get("dismissed", ())
    return HostStatus(
        id=host.id,
        node_id=host.node or None,
        pid=host.pid if host.node else None,
        slots=host.slots,
        outdated=host.version != summary["version"] or is_dismissed,
        activity=HostActivity.parse(activity[host.id]) if host.id in activity else None,
        release=release_in(activity[host.id]) if host.id in activity else None,
    )


def turns_in(hosts: Iterable[HostActivity]) -> list[RunningTurn]:
    """Return the hosts' running turns, with blocking turns first, then oldest first."""
    turns = (turn for host in hosts for turn in host.turns)
    return sorted(turns, key=lambda turn: (not turn.waiting, -turn.age_s))


def methods_in(hosts: Iterable[HostActivity]) -> dict[str, MethodStats]:
    """Return each method's statistics, summed across the hosts and sorted by name."""
    totals: dict[str, MethodStats] = {}
    for host in hosts:
        for method, stats in host.methods.items():
            total = totals.get(method, MethodStats(turns=0, errors=0, time_s=0.0))
            totals[method] = MethodStats._make(map(add, stats, total))
    return dict(sorted(totals.items()))


def stalls_of(
    group: ActorsStatus, silent_hosts: Mapping[str, float], is_head_down: bool = False
) -> Iterator[Alarm]:
    """Yield an alarm for each reason that a group's queued work is stalled."""
    if silent := [host for host in group.hosts if host.id in silent_hosts]:
        host = silent[0]
        advice = "If the process is hung, kill it"
        if is_head_down:
            advice = "Leave it running, because it cannot be replaced while Ray's head is down"
        line = (
            f"host {host.id} of group {group.name!r} has not responded for "
            f"{silent_hosts[host.id]:,.0f} s, so its actors are blocked. Its process {host.pid} is "
            f"still alive, so a method may be holding Python's global interpreter lock. {advice}"
        )
        yield Alarm("host_unresponsive", f"a silent host of the actors {group.name!r}", line)
    yield from stall_alarms(group.name, (host.activity for host in group.hosts if host.activity))


def fill_of(backlog: BacklogCounts) -> float:
    """Return how full a store is, as a fraction of its message or byte limit, whichever is more."""
    by_number = (backlog["waiting"] + backlog["dead"]) / backlog["max_waiting"]
    return max(by_number, backlog["bytes"] / MAX_WAITING_BYTES)


def alarms_of(
    island: str, name: str, summary: BacklogCounts, share: float, is_starting: bool = False
) -> Iterator[Alarm]:
    """Yield an alarm for each problem in the group `name`.

    An empty name refers to messages sent to objects. The backlog triggers an alarm when it reaches
    the fraction `share` of its limit. With `is_starting`, the group is not expected to have hosts
    yet.
    """
    whose = f"the actors {name!r}" if name else "objects"
    target = f"group {name!r}" if name else "objects"
    if (group := group_summary(name, summary)) is not None:
        yield from _host_alarms(whose, name, group, is_starting)
        yield from _run_alarms(island, name, group)
        yield from _blockage_alarms(island, whose, name, group)
        yield from _step_alarms(whose, name, group)
        yield from _death_alarms(island, whose, name, group)
    if dead := summary["dead"]:
        words = ["messages", "dead", island]
        if name:
            words += ["--actors", name]
        noun, verb = ("message", "is") if dead == 1 else ("messages", "are")
        line = (
            f"{dead:,} {noun} to {target} {verb} dead. See why with "
            f"`paxos-ray {shlex.join(words)}`, then revive or drop each one"
        )
        yield Alarm("dead_messages", f"dead messages to {whose}", line)
    if fill_of(summary) >= share:
        remedy = "add hosts, or raise max_waiting" if name else "or fix the failing methods"
        line = (
            f"the backlog for {target} has reached {summary['waiting'] + dead:,} messages "
            f"({summary['bytes']:,} bytes). At {summary['max_waiting']:,} messages or "
            f"{MAX_WAITING_BYTES >> 20} MiB, sending raises TooManyMessages. Send fewer messages, "
            f"drop dead ones, {remedy}"
        )
        yield Alarm("message_backlog", f"the number of messages to {whose}", line)


def describe_lost_environment(name: str, lost: list[str]) -> str:
    """Return the alarm and warning text for the group `name` after it lost environment parts."""
    return (
        f"group {name!r} has lost the environment of the job that deployed it, including "
        f"{', '.join(lost)}. New hosts use the runtime_env of the job that launched the island. "
        "Deploy the class with adopt_environment=True from a job that has the right environment, "
        "or run `paxos-ray deploy` with --env or --env-file"
    )


def _run_alarms(island: str, name: str, summary: Summary) -> Iterator[Alarm]:
    for run in map(parser_of(RunRecord), summary.get("stuck", ())):
        if run.state == PAUSED:
            state = "is paused"
            remedy = "deploy compatible code, "
            if summary.get("is_paused_pinned"):
                remedy += "and use `runs move`, "
            elif modules := summary.get("unshared_models"):
                remedy += (
                    "share the database models, which cannot be imported twice, by deploying with "
                    f"Source(shared={modules!r}) and then use `runs pin`, "
                )
            elif "is_paused_pinned" in summary:
                remedy += "use `runs pin` to let it finish on the code that it last ran with, "
            remedy += "or use `runs cancel --force`"
        else:
            state = "has failed"
            remedy = "use `runs retry` or `runs delete`"
            uses = summary.get("versions", {})
            if any(
                parser_of(VersionUse)(uses[each]).failed
                for each in uses.keys() - {summary["version"]}
            ):
                remedy += ". Without --keep-version, a retry moves pinned runs to the current code"
        key = decode_key(run.key)
        count = summary["runs"][run.state]
        if run.state == FAILED:
            count -= summary.get("delivered", 0)
        rank = "the latest" if run.state == FAILED else "one"  # the order of pauses is not recorded
        latest = f"It is {rank} of {count:,} {run.state} runs. " if count > 1 else ""
        line = (
            f"run {run.id!r} of {name}[{key!r}].{run.method} {state}: {_cause_of(run)}. "
            f"{latest}Inspect it with `{_show_command(island, name, key, run.id)}`, then {remedy}"
        )
        kind: AlarmKind = "run_paused" if run.state == PAUSED else "run_failed"
        yield Alarm(kind, f"{run.state} runs of the actors {name!r}", line)


def describe_latest_failure(name: str, summary: Summary) -> str:
    """Describe the newest failed run in the group `name` and its error, or return ""."""
    for run in map(parser_of(RunRecord), summary.get("stuck", ())):
        if run.state == FAILED:
            return f"{run.id!r} of {name}[{decode_key(run.key)!r}].{run.method}: {_cause_of(run)}"
    return ""


def _cause_of(run: RunRecord) -> str:
    first_line, _, _ = last_exception(run.note).partition("\n")
    return first_line.rstrip(".")[:500]


def _blockage_alarms(island: str, whose: str, name: str, summary: Summary) -> Iterator[Alarm]:
    if "blockage" not in summary:
        return
    blockage = parser_of(Blockage)(summary["blockage"])
    if time.time() - blockage.since_ms / 1000 < STALL_S:
        return
    families = [
        f"{id!r} of {name}[{decode_key(key)!r}] has child {child!r} of "
        f"{name}[{decode_key(child_key)!r}]"
        for key, id, child_key, child in blockage.examples
    ]
    if others := blockage.parents - len(families):
        families.append(f"and {others:,} more")
    words = ["paxos-ray", "actors", "limit", island, name, "max_runs"]
    bound = "max_runs"
    if (tenant := summary.get("blocked_tenant")) is not None:
        words.append("--each-tenant")
        owner = f"the tenant {tenant!r}" if tenant else "runs without a tenant"
        bound = f"the max_runs cap for {owner}"
    command = shlex.join([*words, "--at-once"])
    line = (
        f"parent runs in group {name!r} have used up {bound}, and their children are queued behind "
        f"them: {'; '.join(families)}. If the parents are waiting for these children, no run can "
        "finish. Start such children with options(in_parents_place=True). To unblock them now, "
        f"raise the limit: `{command} N`"
    )
    yield Alarm("children_blocked", f"parents that fill max_runs of {whose}", line)


def _step_alarms(whose: str, name: str, summary: Summary) -> Iterator[Alarm]:
    without_node = summary.get("without_node")
    if without_node is None:
        return
    count, plain_name, fields = without_node
    attempt = parser_of(AttemptName)(plain_name)
    record = parser_of(AttemptRecord)(fields)
    oldest = f"It is the oldest of {count:,} steps without a node. " if count > 1 else ""
    line = (
        f"step {name_in(record.step)} of run {attempt.id!r} of {name}[{decode_key(attempt.key)!r}] "
        f"is waiting for a node with {record.resources}, but the cluster has none. {oldest}Unless "
        "`ray status` shows that an autoscaler is adding such a node, add one, or cancel the run "
        "and fix the step's ray_options"
    )
    yield Alarm("step_without_node", f"steps of {whose} without a node", line)


def _death_alarms(island: str, whose: str, name: str, summary: Summary) -> Iterator[Alarm]:
    dying = summary.get("dying")
    if dying is None:
        return
    count, encoded_key, id, fields = dying
    key = decode_key(encoded_key)
    deaths = parser_of(StepDeaths)(fields)
    others = f"It is one of {count:,} steps that keep dying. " if count > 1 else ""
    line = (
        f"step {name_in(deaths.step)} of run {id!r} of {name}[{key!r}] has lost {deaths.losses} "
        f"processes in a row without changing its checkpoint. {others}See why with "
        f"`{_show_command(island, name, key, id)}`. A common cause is running out of memory"
    )
    yield Alarm("step_dying", f"steps of {whose} that keep dying", line)


def _show_command(island: str, name: str, key: ActorKey, id: str) -> str:
    words = [island, name, str(key), id]
    if any(word.startswith("-") for word in words):
        words.insert(0, "--")
    if not isinstance(key, str):
        key_type = "integer" if isinstance(key, int) else "uuid"
        words = ["--key-type", key_type, *words]
    return shlex.join(["paxos-ray", "runs", "show", *words])


def _host_alarms(whose: str, name: str, summary: Summary, is_starting: bool) -> Iterator[Alarm]:
    status = status_of(name, summary)
    failed = start_error_in(summary)
    if failed is not None:
        goes_on = failed.version != status.version and not summary.get("is_refused")
        kept = " The previous version keeps running." if goes_on else ""
        line = (
            f"a host of group {name!r} cannot start: {failed.error}.{kept} Fix the class, its "
            "variables or its ray_options, and deploy it again"
        )
        yield Alarm("host_start_failed", f"a host of {whose} that cannot start", line)
    if status.slots_without_host and not (is_starting or summary.get("held")):
        line = (
            f"{status.slots_without_host} of {SLOTS} slots in group {name!r} have no host, so "
            "their calls and messages are waiting. If this persists, check that the cluster has "
            "enough free resources for the hosts' ray_options"
        )
        yield Alarm("slots_without_host", f"{whose} without a host", line)
    for number, text in enumerate(status.alarms, 1):
        yield Alarm(
            "class_problem",
            f"mistake {number} in the class of {whose}",
            f"in group {name!r}, {text}",
        )
    for digest, error in summary["failed migrations"].items():
        line = (
            f"a migration in group {name!r} has failed: {error}. The affected actors keep their "
            "state but cannot be called. Deploy a fixed function with the same name"
        )
        yield Alarm("migration_failed", f"the migration {digest[:8]} of {whose}", line)
