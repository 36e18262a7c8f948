"""The first part of the store of durable actors: their code, their hosts, and who owns each slot.

The store decides which hosts there should be, and assigns the slots to them. The coordinator starts
and stops their processes, and reports deaths. A host claims the slots that are assigned to it when
they are free, and releases those that are no longer.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import AlreadyDeployed, UnknownMethod, UnknownObject
from paxos_ray.machines.standard.actor_keys import SLOTS
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.messages import MessageStore
from paxos_ray.machines.standard.method_spec import MethodSpec, change, query
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    NATURAL,
    PLAIN,
    POSITIVE,
    TEXT,
    ArgumentKind,
    list_of,
    maybe,
)

HOSTS_CHANGED: Final = ("hosts",)
"""The event, without a key, after which hosts should look at their slots again."""

SLOT: Final = ArgumentKind("a slot", lambda value: type(value) is int and 0 <= value < SLOTS)
_HOSTS = ArgumentKind(
    f"an integer from 1 to {SLOTS}", lambda value: type(value) is int and 0 < value <= SLOTS
)


def _is_deployment(value: Any) -> bool:
    return (
        type(value) is dict
        and PLAIN.fits(value)
        and TEXT.fits(value.get("class"))
        and type(value.get("methods")) is dict
        and POSITIVE.fits(value.get("max_waiting"))
    )


@dataclass(slots=True)
class Slot:
    """A part of the keys.

    - `host`: its owner, and `assigned`: the host that should own it; empty for none.
    - `epoch`: raised whenever the owner changes or claims it again.
    - `commits`: the number of the last commit in this epoch.
    - `version`: the latest code that has owned it. It is never assigned to older code.
    - `last_message`: the number of its latest message.
    - `crashes`: `last_message` at the last but one and at the last death of an owner.
    - `starts`: how often each suspicious call has been started without an outcome, by caller and
      number. The caller of a message is empty.
    """

    host: str = ""
    assigned: str = ""
    epoch: int = 0
    commits: int = 0
    version: int = 0
    last_message: int = 0
    crashes: tuple[int, int] = (0, 0)
    starts: dict[tuple[str, int], int] = field(default_factory=dict)

    def fields(self) -> tuple[Any, ...]:
        """A copy of its fields, for a snapshot."""
        numbers = self.epoch, self.commits, self.version, self.last_message
        return self.host, self.assigned, *numbers, self.crashes, self.starts.copy()


class HostRecord(NamedTuple):
    """A host, and the version of its code. It has a `node` and a `pid` once it has joined. An
    `evicted` one leaves to make room for its successor."""

    number: int
    version: int
    node: str = ""
    pid: int = 0
    evicted: bool = False


class ActorHosts(MessageStore):
    """Each deployment has a version. Hosts of an older one are replaced one by one."""

    __slots__ = (
        "_declared",
        "_deployments",
        "_error",
        "_hosts",
        "_id",
        "_last",
        "_slots",
        "_wanted",
    )

    def __init__(self) -> None:
        super().__init__()
        self._id = ""  # differs from that of earlier stores with this name
        # by version. The last is current; the one before it stays until a new host has joined.
        self._deployments: dict[int, dict[str, Any]] = {}
        self._last = 0, 0  # the highest version, and the highest number of a host
        self._wanted = self._declared = 0
        self._error: tuple[int, str] | None = None  # a version, and why its host could not start
        self._hosts: dict[str, HostRecord] = {}
        self._slots = [Slot() for _ in range(SLOTS)]

    @property
    def _version(self) -> int:
        return max(self._deployments, default=0)

    @property
    def _current(self) -> dict[str, Any]:
        return self._deployments[self._version]

    @property
    def max_waiting(self) -> int:
        """See `MessageStore.max_waiting`."""
        limit: int = self._current["max_waiting"]
        return limit

    def _check_method(self, method: str) -> None:
        name, methods = self._current["class"], self._current["methods"]
        if method not in methods:
            listed = ", ".join(map(str, methods))
            raise UnknownMethod(f"{name} has no public method {method!r}, but {listed}")

    # -- for programs -------------------------------------------------------------------------

    @change(
        id=TEXT,
        replaces=NATURAL,
        deployment=ArgumentKind("a deployment", _is_deployment, PLAIN.depth),
        hosts=_HOSTS,
    )
    def deploy(
        self, context: Context, id: str, replaces: int, deployment: dict[str, Any], hosts: int
    ) -> int:
        """Make `deployment` the current one, in place of the version `replaces`, or 0. Returns its
        version. Raises `AlreadyDeployed` if another version is current."""
        if replaces != self._version:
            raise AlreadyDeployed("another program has deployed these actors at the same time")
        version = self._last[0] + 1
        self._last = version, self._last[1]
        if len(self._deployments) > 1:
            del self._deployments[replaces]  # it has never run
        self._deployments[version] = deployment
        self._id, self._wanted, self._error = self._id or id, hosts, None
        self._plan(context)
        return version

    @change(hosts=_HOSTS, is_declared=FLAG)
    def scale(self, context: Context, hosts: int, is_declared: bool = False) -> None:
        """Set the number of hosts. It `is_declared` if a program has passed it with the class."""
        self._wanted, self._declared = hosts, hosts if is_declared else self._declared
        self._plan(context)

    @query(fields=list_of(TEXT))
    def deployment(self, fields: list[str]) -> dict[str, Any]:
        """These fields of the current deployment, or all; and its `version`, and the `id`."""
        current = self._current
        chosen = {name: current.get(name) for name in fields} if fields else current
        return {**chosen, "version": self._version, "id": self._id}

    @query()
    def routes(self) -> list[str]:
        """The owner of each slot; empty for one without."""
        return [slot.host for slot in self._slots]

    def _hosts_summary(self) -> dict[str, Any]:
        owners = self.routes()
        hosts = [
            (id, host.version, host.node, host.pid, owners.count(id))
            for id, host in self._hosts.items()
        ]
        is_settled = (
            len(hosts) == self._wanted
            and all(host.node and host.version == self._version for host in self._hosts.values())
            and all(slot.host and slot.host == slot.assigned for slot in self._slots)
        )
        return {
            "class": self._current["class"],
            "version": self._version,
            "wanted": self._wanted,
            "declared": self._declared,
            "hosts": hosts,
            "settled": is_settled,
            "error": self._error,
        }

    # -- for the coordinator ------------------------------------------------------------------

    @change(host=TEXT, error=maybe(TEXT))
    def remove(self, context: Context, host: str, error: str | None = None) -> None:
        """Give up a host that has died, or that cannot start because of `error`. If it was the
        first of a new version, the previous version becomes current again."""
        record = self._hosts.pop(host, None)
        if record is None:
            return
        for slot in self._slots:
            if slot.host == host:
                slot.host, slot.epoch = "", slot.epoch + 1
                slot.crashes = slot.crashes[1], slot.last_message
        if error is not None and record.version == self._version:
            self._error = record.version, error
            if len(self._deployments) > 1:
                del self._deployments[record.version]
                for id, other in self._hosts.items():
                    if other.version == self._version:  # it has no successor to make room for
                        self._hosts[id] = other._replace(evicted=False)
        self._plan(context)

    @change(host=TEXT)
    def make_room(self, context: Context, host: str) -> None:
        """The new host `host` finds no room on the cluster: let an outdated one leave first. Until
        a new host has joined, only one leaves: there may be no room for them at all."""
        waiting, hosts = self._hosts.get(host), self._hosts
        outdated = [id for id in hosts if hosts[id].version != self._version]
        joined = [record.version for record in hosts.values() if record.node]
        can_spare = len(joined) >= self._wanted or self._version in joined
        if waiting and not waiting.node and outdated and len(hosts) > self._wanted and can_spare:
            hosts[outdated[0]] = hosts[outdated[0]]._replace(evicted=True)
            self._plan(context)

    # -- for hosts ----------------------------------------------------------------------------

    @change(host=TEXT, version=POSITIVE, node=TEXT, pid=NATURAL)
    def join(self, context: Context, host: str, version: int, node: str, pid: int) -> bool:
        """A host has loaded this version, and is ready for slots. Returns whether it is wanted."""
        record = self._hosts.get(host)
        if record is None or record.version != version or record.node:
            return record is not None and (record.node, record.pid) == (node, pid)
        self._hosts[host] = record._replace(node=node, pid=pid)
        self._deployments = {version: self._deployments[version]}
        if self._error is not None and self._error[0] == version:
            self._error = None
        self._plan(context)
        return True

    @change(host=TEXT, slots=list_of(SLOT))
    def claim(self, context: Context, host: str, slots: list[int]) -> list[tuple[Any, ...]]:
        """Take those of the slots that are assigned to this host and not owned by another, each in
        a new epoch. Returns `(slot, epoch, last_message, crashes[0], starts)` for each."""
        claimed = []
        for number in slots:
            slot = self._slots[number]
            if host and slot.assigned == host and slot.host in ("", host):
                slot.host, slot.epoch, slot.commits = host, slot.epoch + 1, 0
                slot.version = self._hosts[host].version
                state = slot.last_message, slot.crashes[0], slot.starts.copy()
                claimed.append((number, slot.epoch, *state))
        return claimed

    @change(host=TEXT, slots=list_of(SLOT))
    def release(self, context: Context, host: str, slots: list[int]) -> None:
        """Give up those of the slots that this host owns."""
        for slot in (self._slots[number] for number in slots):
            if slot.host == host:
                slot.host, slot.epoch = "", slot.epoch + 1
        self._plan(context)

    # -- planning -----------------------------------------------------------------------------

    def _plan(self, context: Context) -> None:
        """Choose the hosts that serve, assign the slots to them, and add and remove hosts."""
        hosts, version = self._hosts, self._version
        ranked = sorted(
            hosts, key=lambda id: (hosts[id].version != version, not hosts[id].node, hosts[id])
        )
        serving = [id for id in ranked if hosts[id].node and not hosts[id].evicted][: self._wanted]
        starting = [id for id in ranked[: self._wanted] if hosts[id].version == version]
        self._assign(serving)
        owners = self.routes()
        for id in ranked:
            if id not in serving and id not in starting and id not in owners:
                del hosts[id]
        current = sum(host.version == version for host in hosts.values())
        most = self._wanted + (current < len(hosts))  # one more, while outdated ones are replaced
        for _ in range(min(self._wanted - current, most - len(hosts))):
            self._last = self._last[0], self._last[1] + 1
            hosts[f"{self._id}-{self._last[1]}"] = HostRecord(self._last[1], version)
        context.publish(HOSTS_CHANGED)

    def _assign(self, serving: list[str]) -> None:
        """Spread the slots evenly over these hosts, and move as few as possible."""
        load, rest = dict.fromkeys(serving, 0), []
        share = SLOTS // max(len(serving), 1)
        for slot in self._slots:
            if load.get(slot.assigned, share) < share:
                load[slot.assigned] += 1
            else:
                rest.append(slot)
        able = {
            version: [id for id in serving if self._hosts[id].version >= version]
            for version in dict.fromkeys([slot.version for slot in rest])
        }
        for slot in rest:
            choices = able[slot.version]
            if not choices:
                slot.assigned = ""
                continue
            least = min(choices, key=load.__getitem__)
            if slot.assigned not in choices or load[slot.assigned] > load[least]:
                slot.assigned = least
            load[slot.assigned] += 1

    # -- calls: below all uses of the decorator `query`, which the method would hide -------------

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Any:
        """See `Standard.apply`. Only `deploy` creates the store."""
        self._check_deployed(self._changes.get(method))
        return super().apply(method, arguments, context)

    def query(self, method: str, arguments: tuple[Any, ...]) -> Any:
        """See `Standard.query`."""
        self._check_deployed(self._queries.get(method))
        return super().query(method, arguments)

    def _check_deployed(self, spec: MethodSpec | None) -> None:
        if not self._deployments and spec is not None and spec.name != "deploy":
            raise UnknownObject("there are no durable actors of this name: see island.actors")

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """The deployments, hosts and slots."""
        return {
            **super().snapshot(),
            "plan": (self._id, self._last, self._wanted, self._declared, self._error),
            "deployments": self._deployments.copy(),
            "hosts": [(id, *host) for id, host in self._hosts.items()],
            "slots": [slot.fields() for slot in self._slots],
        }

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        super().load(snapshot)
        self._id, self._last, wanted, self._declared, self._error = snapshot["plan"]
        self._wanted, self._deployments = natural(wanted), dict(snapshot["deployments"])
        self._hosts = {id: HostRecord(*fields) for id, *fields in snapshot["hosts"]}
        self._slots = [Slot(*fields) for fields in snapshot["slots"]]
        for slot in self._slots:
            slot.starts = dict(slot.starts)
        assert len(self._slots) == SLOTS and _is_deployment(self._current)
