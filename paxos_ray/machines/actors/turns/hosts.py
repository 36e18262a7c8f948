"""A group's deployments, hosts and slot ownership. Part of `ActorStore`.

The store decides which hosts should exist and assigns slots to them. The coordinator starts and
stops their processes and reports deaths. A host claims its assigned slots once they are free, and
releases slots that are no longer assigned to it.
"""

from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, NotRequired, Self, TypedDict

from paxos_ray.machines.actors.schema.answers import (
    HOSTS_CHANGED,
    ClaimedSlot,
    HostsSummary,
    HostSummary,
    SlotView,
    StartError,
)
from paxos_ray.machines.actors.schema.keys import SLOTS, slot_of
from paxos_ray.machines.actors.schema.rows import SlotCommit, TurnName, plain, plain_row
from paxos_ray.machines.actors.schema.source_rows import root_of
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.kept_deployments import KeptDeployments
from paxos_ray.machines.actors.turns.retention import Retention
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import AlreadyDeployed
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.values.argument_kinds import PLAIN, POSITIVE, TEXT, ArgumentKind
from paxos_ray.machines.values.paged_snapshot import Fields

StoredDeployment = TypedDict(
    "StoredDeployment",
    {
        "class": str,
        "methods": dict[str, bool],
        "max_waiting": int,
        "migration digests": NotRequired[object],
    },
)
"""The deployment fields that the store reads. `durable.data.deployment_fields` lists all."""

SLOT: Final = ArgumentKind("a slot", lambda value: type(value) is int and 0 <= value < SLOTS)
DEPLOYMENT: Final = ArgumentKind(
    "a deployment",
    lambda value: (
        type(value) is dict
        and PLAIN.fits(value)
        and TEXT.fits(value.get("class"))
        and type(value.get("methods")) is dict
        and POSITIVE.fits(value.get("max_waiting"))
    ),
    PLAIN.depth,
)


@dataclass(slots=True)
class Slot:
    """One shard of a group's keys.

    Attributes:
        host: The owner, or empty if there is none.
        assigned: The host that should own the slot, or empty if there is none.
        epoch: Incremented whenever the owner changes or reclaims the slot.
        commits: The number of the last commit in this epoch.
        version: The newest code that has owned the slot. It is never assigned to older code.
        last_message: The number of the latest message.
        suspicious_until: `last_message` at the second-to-last death of an owner. Messages up to
            this number have been waiting through two host deaths.
        last_at_crash: `last_message` at the last death of an owner.
        starts: How many times each suspicious turn has started without an outcome.
    """

    host: str = ""
    assigned: str = ""
    epoch: int = 0
    commits: int = 0
    version: int = 0
    last_message: int = 0
    suspicious_until: int = 0
    last_at_crash: int = 0
    starts: dict[TurnName, int] = field(default_factory=dict)

    def plain(self) -> Fields:
        """Return a copy of the fields for a snapshot."""
        return (
            self.host,
            self.assigned,
            self.epoch,
            self.commits,
            self.version,
            self.last_message,
            (self.suspicious_until, self.last_at_crash),
            self.starts.copy(),
        )

    @classmethod
    def parse(cls, fields: Fields) -> Self:
        """Parse the output of `plain`."""
        host, assigned, epoch, commits, version, last_message, crashes, starts = fields
        suspicious_until, last_at_crash = crashes
        return cls(
            host,
            assigned,
            epoch,
            commits,
            version,
            last_message,
            suspicious_until,
            last_at_crash,
            dict(starts),
        )


class HostRecord(NamedTuple):
    """A host and its code version.

    `node` and `pid` are set once it joins. `evicted` means that it is leaving to make room for its
    successor.
    """

    number: int
    version: int
    node: str = ""
    pid: int = 0
    evicted: bool = False


class ActorHosts:
    """Tracks a group's versioned deployments and its hosts.

    Hosts that run an older version or were dismissed are *outdated*, and are replaced one at a
    time.
    """

    def __init__(self, tables: Tables) -> None:
        self.kept = KeptDeployments(tables)
        self.group_id = ""
        """Distinguishes this group from earlier groups with the same name."""
        self.slots = [Slot() for _ in range(SLOTS)]
        # Keyed by version. The last is current, and the previous one is kept until a new host
        # joins.
        self._deployments: dict[int, StoredDeployment] = {}
        self.retention = Retention(self._deployments)
        self._last_version = 0
        self._last_host = 0  # the number of the latest host
        self._wanted = 0  # how many hosts there should be
        self._declared = 0  # the host count that a program last declared with the class
        self._error: StartError | None = None
        self._hosts: dict[str, HostRecord] = {}
        self.dismissed: list[str] = []
        """The hosts to replace regardless of their code version."""
        self._earlier: list[str] = []  # see `note_new_level`

    @property
    def version(self) -> int:
        """The version of the current deployment; 0 before the first."""
        return max(self._deployments, default=0)

    @property
    def deployment(self) -> StoredDeployment:
        """The current deployment."""
        return self._deployments[max(self._deployments)]

    @property
    def deployments(self) -> list[StoredDeployment]:
        """The previous deployment, if a rollback is still possible, then the current one."""
        return list(self._deployments.values())

    @property
    def oldest_version(self) -> int:
        """The oldest version in `deployments`."""
        return min(self._deployments)

    # -- for runs -----------------------------------------------------------------------------

    def deployment_of(self, version: int) -> StoredDeployment | None:
        """Return a version's deployment, or None if it was dropped."""
        return self._deployments.get(version) or self.kept.get(version)

    def version_for(self, key: str) -> int:
        """Return the version that an actor's runs start with."""
        version = self.slots[slot_of(key)].version
        is_known = version in self._deployments or version in self.kept.uses
        return version if is_known else self.version

    def count_runs(self, version: int, is_failed: bool, change: int) -> None:
        """Add `change` to the number of runs that need this version."""
        self.kept.count(version, is_failed, change)
        if version not in self._deployments and not any(self.kept.uses[version]):
            self._drop_unused()

    def _retire(self, context: Context, version: int) -> None:
        """Retire a deployment that can never be current again."""
        deployment = self._deployments.pop(version)
        self.retention.note_deployments(context)
        if context.level >= Feature.PINNED_RUNS:
            self.kept.add(version, deployment)

    def _drop_unused(self) -> None:
        self.kept.drop_unused([host.version for host in self._hosts.values()])

    # -- for programs -------------------------------------------------------------------------

    def check_current(self, version: int) -> None:
        """Raise `AlreadyDeployed` if another version is current."""
        if version != self.version:
            raise AlreadyDeployed("another program has deployed these actors at the same time")

    def deploy(
        self, context: Context, id: str, replaces: int, deployment: StoredDeployment, hosts: int
    ) -> int:
        """Make `deployment` current and return its version.

        `replaces` is the expected current version, or 0. Raises `AlreadyDeployed` if another
        version is current.
        """
        self.check_current(replaces)
        self._last_version += 1
        if len(self._deployments) > 1:
            self._retire(context, replaces)  # it has never run
        self._deployments[self._last_version] = deployment
        self.retention.note_deployments(context)
        self.group_id = self.group_id or id
        self._wanted = hosts
        self._error = None
        self._plan(context)
        return self._last_version

    def scale(self, context: Context, hosts: int, is_declared: bool) -> None:
        """Set the host count. `is_declared` means that a program passed it with the class."""
        self._wanted = hosts
        if is_declared:
            self._declared = hosts
        self._plan(context)

    def dismiss(self, context: Context, hosts: list[str]) -> None:
        """Mark hosts for replacement. Each keeps serving until a successor joins."""
        self.dismissed += hosts
        self._plan(context)

    def dismiss_all(self, context: Context) -> None:
        """Mark all hosts for replacement. A held island has none and must not gain any."""
        if self._hosts:
            self.dismiss(context, list(self._hosts))

    def note_new_level(self) -> None:
        """Note that the running hosts may be of an earlier release, because the level has risen.

        Such a host cannot read what newer ones store from now on. It takes over no slots, and is
        dismissed once the plan changes. A host of this release avoids that by joining again.
        """
        self._earlier = [id for id, record in self._hosts.items() if record.node]

    @property
    def refusal(self) -> str | None:
        """Why a host could not start, if none has ever served."""
        if self._error is None or any(host.node for host in self._hosts.values()):
            return None
        return None if any(slot.version for slot in self.slots) else self._error.error

    def routes(self) -> list[str]:
        """Return each slot's owner, or an empty string for an unowned slot."""
        return [slot.host for slot in self.slots]

    def summary(self) -> HostsSummary:
        """Return the host fields of the store's summary."""
        owners = self.routes()
        version = self.version
        hosts = [
            HostSummary(id, host.version, host.node, host.pid, owners.count(id))
            for id, host in self._hosts.items()
        ]
        is_settled = (
            len(hosts) == self._wanted
            and all(host.node and self._is_current(host.id) for host in hosts)
            and all(slot.host and slot.host == slot.assigned for slot in self.slots)
        )
        summary: HostsSummary = {
            "class": self.deployment["class"],
            "version": version,
            "wanted": self._wanted,
            "declared": self._declared,
            "hosts": plain(hosts),
            "settled": is_settled,
            "error": None if self._error is None else plain_row(self._error),
        }
        if (source := root_of(self.deployment)) is not None:
            summary["source"] = source
        if self.refusal is not None:
            summary["is_refused"] = True
        return summary

    # -- for the coordinator ------------------------------------------------------------------

    def remove(self, context: Context, host: str, error: str | None) -> None:
        """Remove a host that died or failed to start with `error`.

        If the first host of a new version fails to start, the previous version becomes current
        again.
        """
        record = self._hosts.pop(host, None)
        if record is None:
            return
        for slot in self.slots:
            if slot.host == host:
                slot.host = ""
                slot.epoch += 1  # the host may only seem dead: rule "fencing"
                slot.suspicious_until = slot.last_at_crash
                slot.last_at_crash = slot.last_message
        if error is not None and record.version == self.version:
            self._error = StartError(record.version, error)
            if len(self._deployments) > 1:
                self._roll_back(context)
        self._plan(context)

    def _roll_back(self, context: Context) -> None:
        """Drop the current deployment, so that the one before it is current again."""
        self._retire(context, self.version)
        for id, record in self._hosts.items():
            if record.version == self.version:  # it has no successor to make room for
                self._hosts[id] = record._replace(evicted=False)

    def make_room(self, context: Context, host: str, old: str | None = None) -> None:
        """Evict an outdated host because the new `host` does not fit on the cluster.

        Evicts `old`, or the oldest host by default. Until a new host has joined, only one is
        evicted, because the new hosts may not fit at all.
        """
        hosts = self._hosts
        is_one_leaving = any(record.evicted for record in hosts.values())
        if is_one_leaving and context.level >= Feature.DISMISSED_HOSTS:
            return  # the evicted host is still finishing its turns
        if host not in hosts or hosts[host].node:
            return  # the new host was removed or has already joined
        if len(hosts) <= self._wanted:
            return  # the group has no extra host
        outdated = [id for id in hosts if not self._is_current(id) and old in (None, id)]
        joined = [id for id in hosts if hosts[id].node]
        can_spare = len(joined) >= self._wanted or any(map(self._is_current, joined))
        if outdated and can_spare:
            oldest = outdated[0]
            hosts[oldest] = hosts[oldest]._replace(evicted=True)
            self._plan(context)

    # -- for a held island --------------------------------------------------------------------

    def drop_all(self) -> None:
        """Remove all hosts. They did not die, so no message becomes suspicious."""
        self._hosts.clear()
        self.dismissed = []
        self._earlier = []
        for slot in self.slots:
            slot.host = ""
            slot.assigned = ""
            slot.epoch += 1

    def resume(self, context: Context) -> None:
        """Ask for hosts again, after `drop_all`."""
        self._plan(context)

    # -- for hosts ----------------------------------------------------------------------------

    def join(self, context: Context, host: str, version: int, node: str, pid: int) -> bool:
        """Mark a host that loaded `version` as ready for slots. Returns whether it is wanted."""
        record = self._hosts.get(host)
        if record is None:
            return False
        if record.version != version or record.node:
            # A host retries if the response is lost, and must receive the same response.
            is_same = (record.node, record.pid) == (node, pid)
            if is_same and host in self._earlier:
                self._earlier.remove(host)
            return is_same
        self._hosts[host] = record._replace(node=node, pid=pid)
        self.retention.note_success(version)
        # This code can start, so no host needs the previous deployment anymore.
        proven = self.deployments
        for other in [each for each in self._deployments if each != version]:
            self._retire(context, other)
        if len(proven) > 1 and context.level >= Feature.FUNCTION_TEXT:
            for deployment in proven:
                self.kept.share_text(deployment)
        if self._error is not None and self._error.version == version:
            self._error = None
        self._plan(context)
        return True

    def has_host(self, host: str) -> bool:
        """Return whether a host belongs to the group, and has not been removed."""
        return host in self._hosts

    def view(self, host: str) -> list[SlotView] | None:
        """Return the slots that a host owns or should own, or None if it was removed."""
        if host not in self._hosts:
            return None
        return [
            SlotView(index, slot.assigned, slot.host, slot.epoch, slot.last_message)
            for index, slot in enumerate(self.slots)
            if host in (slot.assigned, slot.host)
        ]

    def claim(self, host: str, indices: list[int]) -> list[ClaimedSlot]:
        """Claim slots for a host, starting a new epoch in each.

        Skips slots that are not assigned to the host or are owned by another.
        """
        claimed = []
        for index in indices:
            slot = self.slots[index]
            if host and slot.assigned == host and slot.host in ("", host):
                slot.host = host
                slot.epoch += 1
                slot.commits = 0
                slot.version = self._hosts[host].version
                starts = slot.starts.copy()
                numbers = index, slot.epoch, slot.last_message, slot.suspicious_until
                claimed.append(ClaimedSlot(*numbers, starts, slot.last_at_crash))
        return claimed

    def release(self, context: Context, host: str, indices: list[int]) -> None:
        """Release the given slots if this host owns them."""
        for index in indices:
            slot = self.slots[index]
            if slot.host == host:
                slot.host = ""
                slot.epoch += 1
        self._plan(context)

    def fence(self, context: Context, index: int) -> None:
        """Force a slot's owner to discard its state for the slot and claim it again."""
        slot = self.slots[index]
        if slot.host:
            slot.epoch += 1
            context.publish(HOSTS_CHANGED)

    def accept(self, host: str, commit: SlotCommit) -> bool:
        """Accept a commit if it is the next one for the slot's current owner and epoch."""
        slot = self.slots[commit.slot] if 0 <= commit.slot < SLOTS else None
        if slot is None or (slot.host, slot.epoch) != (host, commit.epoch):
            return False  # rule "fencing"
        if commit.number != slot.commits + 1:
            return False  # rule "gapless commits"
        slot.commits = commit.number
        return True

    # -- planning -----------------------------------------------------------------------------

    def _is_current(self, host: str) -> bool:
        return self._hosts[host].version == self.version and host not in self.dismissed

    def _plan(self, context: Context) -> None:
        """Choose the hosts that serve, assign the slots to them, and add and remove hosts."""
        hosts = self._hosts
        self.dismissed += self._earlier
        ranked = sorted(hosts, key=self._rank)
        available = [id for id in ranked if hosts[id].node and not hosts[id].evicted]
        serving = available[: self._wanted]
        starting = [id for id in ranked[: self._wanted] if self._is_current(id)]
        self._assign(serving)
        # A host that is no longer needed stays until it has released its slots.
        owners = self.routes()
        for id in ranked:
            if id not in serving and id not in starting and id not in owners:
                del hosts[id]
        self.dismissed = [id for id in hosts if id in self.dismissed]
        self._earlier = [id for id in self._earlier if id in hosts]
        self._add_missing_hosts()
        self._drop_unused()
        context.publish(HOSTS_CHANGED)

    def _rank(self, host: str) -> tuple[bool, bool, bool, HostRecord]:
        """Return a sort key that puts the hosts to keep first, oldest first among equals."""
        record = self._hosts[host]
        has_old_code = record.version != self.version
        is_dismissed = host in self.dismissed
        is_starting = not record.node
        return has_old_code, is_dismissed, is_starting, record

    def _add_missing_hosts(self) -> None:
        hosts = self._hosts
        current = sum(map(self._is_current, hosts))
        most = self._wanted
        if current < len(hosts):
            most += 1  # the group has one extra host while outdated ones are replaced
        missing = self._wanted - current
        room = most - len(hosts)
        for _ in range(min(missing, room)):
            self._last_host += 1
            id = f"{self.group_id}-{self._last_host}"
            hosts[id] = HostRecord(self._last_host, self.version)

    def _assign(self, serving: list[str]) -> None:
        """Spread the slots evenly over these hosts, and move as few as possible."""
        load = dict.fromkeys(serving, 0)
        rest = []
        share = SLOTS // max(len(serving), 1)
        # Each host keeps the slots that it has, up to its share.
        for slot in self.slots:
            if slot.assigned in load and load[slot.assigned] < share:
                load[slot.assigned] += 1
            else:
                rest.append(slot)
        # Never move a slot back to older code.
        eligible = {
            version: [id for id in serving if self._hosts[id].version >= version]
            for version in dict.fromkeys([slot.version for slot in rest])
        }
        for slot in rest:
            choices = [
                id
                for id in eligible[slot.version]
                if id not in self._earlier or id in (slot.assigned, slot.host)
            ]
            if not choices:
                slot.assigned = ""
                continue
            least_loaded = min(choices, key=load.__getitem__)
            if slot.assigned not in choices or load[slot.assigned] > load[least_loaded]:
                slot.assigned = least_loaded
            load[slot.assigned] += 1

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Return the host state for the store's head."""
        last = (self._last_version, self._last_host)
        error = None if self._error is None else tuple(self._error)
        snapshot: dict[str, Any] = {
            "plan": (self.group_id, last, self._wanted, self._declared, error),
            "deployments": self._deployments.copy(),
            "hosts": [(id, *host) for id, host in self._hosts.items()],
            "slots": [slot.plain() for slot in self.slots],
            **self.kept.snapshot(),
            **self.retention.snapshot(),
        }
        if self.dismissed:  # snapshots of earlier feature levels must not have this key
            snapshot["dismissed"] = self.dismissed.copy()
        if self._earlier:
            snapshot["earlier hosts"] = self._earlier.copy()
        return snapshot

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self.group_id, last, wanted, self._declared, error = snapshot["plan"]
        self._last_version, self._last_host = last
        self._error = None if error is None else StartError._make(error)
        self._wanted = natural(wanted)
        self._deployments.clear()  # `retention` shares this dict
        self._deployments.update(snapshot["deployments"])
        self._hosts = {id: HostRecord(*fields) for id, *fields in snapshot["hosts"]}
        self.dismissed = list(snapshot.get("dismissed", ()))
        self._earlier = list(snapshot.get("earlier hosts", ()))
        self.slots = list(map(Slot.parse, snapshot["slots"]))
        self.kept.load(snapshot)
        self.retention.load(snapshot)
        assert len(self.slots) == SLOTS and DEPLOYMENT.fits(self.deployment)
