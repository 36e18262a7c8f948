"""Store operations for deployments and hosts."""

from math import inf

from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.schema.answers import ClaimedSlot
from paxos_ray.machines.actors.schema.keys import SLOTS
from paxos_ray.machines.actors.schema.retention_rows import (
    DEFAULT_KEEP_S,
    KEEP_IDLE_ACTORS,
)
from paxos_ray.machines.actors.schema.rows import Plain, plain
from paxos_ray.machines.actors.schema.source_rows import root_of
from paxos_ray.machines.actors.turns.hosts import DEPLOYMENT, SLOT, StoredDeployment
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.method_spec import since as since_level
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    NATURAL,
    POSITIVE,
    TEXT,
    ArgumentKind,
    list_of,
    maybe,
)

_HOSTS = ArgumentKind(
    f"an integer from 1 to {SLOTS}", lambda value: type(value) is int and 0 < value <= SLOTS
)
_TIMES = ArgumentKind(
    "times of retention by name",
    lambda value: (
        type(value) is dict
        and value.keys() <= DEFAULT_KEEP_S.keys()
        and all(type(each) in (int, float) and each > 0 for each in value.values())
    ),
)


class HostMethods(StoreBase):
    """`ActorStore` mixin for hosts. `ActorHosts` documents most of these methods."""

    __slots__ = ()

    @change(id=TEXT, replaces=NATURAL, deployment=DEPLOYMENT, hosts=_HOSTS)
    def deploy(
        self, context: Context, id: str, replaces: int, deployment: StoredDeployment, hosts: int
    ) -> int:
        """Make a deployment the current one. Only this method creates the store."""
        root = root_of(deployment) if context.level >= Feature.SOURCE else None
        if root is not None:
            self._hosts.check_current(replaces)
            # Retain first, because deploying may drop a deployment that shares some pieces.
            self._hosts.kept.sources.retain(root, self.island.uploads, self.name)
        with self._runs.changing_deployment(context):
            version = self._hosts.deploy(context, id, replaces, deployment, hosts)
        self._idle.follow_deployment()
        return version

    @since_level(Feature.KEPT_RETENTION)
    @change(times=_TIMES)
    def set_retention(self, context: Context, times: dict[str, float]) -> None:
        """Override the given retention periods. See `Retention`."""
        retention = self._hosts.retention
        idle_s = times.get(KEEP_IDLE_ACTORS, inf)
        if idle_s != inf and set(retention.of_deployments(KEEP_IDLE_ACTORS)) != {idle_s}:
            self._hosts.dismiss_all(context)  # hosts track use for the period they started with
        with self._runs.changing_deployment(context):
            for name, keep_s in times.items():
                retention.override(name, keep_s)
        self._idle.follow_deployment()

    @query(fields=list_of(TEXT))
    def deployment(self, fields: list[str]) -> dict[str, object]:
        """Return the current deployment's fields (all if none given), `version` and `id`."""
        current = self._hosts.deployment
        names = fields or current.keys()
        chosen = {name: current.get(name) for name in names}
        return {**chosen, "version": self._hosts.version, "id": self._hosts.group_id}

    @query(fields=list_of(TEXT))
    def deployments(self, fields: list[str]) -> list[dict[str, object]]:
        """Return the given fields for each of `ActorHosts.deployments`."""
        return [{name: each.get(name) for name in fields} for each in self._hosts.deployments]

    @change(hosts=_HOSTS, is_declared=FLAG)
    def scale(self, context: Context, hosts: int, is_declared: bool = False) -> None:
        """Set the number of hosts."""
        self._hosts.scale(context, hosts, is_declared)

    @query()
    def routes(self) -> list[str]:
        """Return each slot's owner. Raise `InvalidClass` if the first deployment failed."""
        if (why := self._hosts.refusal) is not None:
            raise InvalidClass(
                f"the actors {self.name!r} have never served, and must be deployed again: a host "
                f"cannot start: {why}"
            )
        return self._hosts.routes()

    @change(host=TEXT, error=maybe(TEXT))
    def remove(self, context: Context, host: str, error: str | None = None) -> None:
        """Remove a host that the coordinator has given up on."""
        with self._runs.changing_deployment(context):
            self._hosts.remove(context, host, error)
        self._idle.note_vacancies(context)
        self._idle.follow_deployment()

    @change(host=TEXT)
    def make_room(self, context: Context, host: str) -> None:
        """Make room for a new host that the coordinator cannot place."""
        self._hosts.make_room(context, host)

    @since_level(Feature.DISMISSED_HOSTS)
    @change(host=TEXT, old=TEXT)
    def evict(self, context: Context, host: str, old: str) -> None:
        """Evict the host `old` to make room for a new host. See `make_room`."""
        self._hosts.make_room(context, host, old)

    @since_level(Feature.DISMISSED_HOSTS)
    @change(hosts=list_of(TEXT))
    def dismiss(self, context: Context, hosts: list[str]) -> None:
        """Replace the given hosts with new ones that run the same code."""
        self._hosts.dismiss(context, hosts)

    @change(host=TEXT, version=POSITIVE, node=TEXT, pid=NATURAL)
    def join(self, context: Context, host: str, version: int, node: str, pid: int) -> bool:
        """Mark a host as ready for slots."""
        with self._runs.changing_deployment(context):
            is_wanted = self._hosts.join(context, host, version, node, pid)
        self._idle.follow_deployment()
        return is_wanted

    @since_level(Feature.NAMED_FIELDS)
    @change(host=TEXT, slots=list_of(SLOT), keep_ms=NATURAL)
    def claim_slots(
        self, context: Context, host: str, slots: list[int], *, keep_ms: int = 0
    ) -> list[Plain[ClaimedSlot]]:
        """Claim slots for a host, returning a `ClaimedSlot` for each one granted.

        If `keep_ms` is set, the host reports actor activity so that idle actors can be deleted (see
        `idle_actors`).
        """
        claimed = self._hosts.claim(host, slots)
        self._idle.note_claim(context, [each.slot for each in claimed], keep_ms)
        self._items.drop_drafts([each.slot for each in claimed])
        for each in claimed:
            self._runs.resume(context, each.slot)
        self._runs.requests.renew_offers([each.slot for each in claimed])
        self._runs.wake_waiting(context)
        # Resuming runs adds messages, so `last_message` may have grown since the claim.
        now = self._hosts.slots
        return plain(each._replace(last_message=now[each.slot].last_message) for each in claimed)

    @change(host=TEXT, slots=list_of(SLOT))
    def release(self, context: Context, host: str, slots: list[int]) -> None:
        """Release slots that a host owns."""
        self._hosts.release(context, host, slots)
        self._idle.note_vacancies(context)

    @change(digest=TEXT, error=TEXT)
    def note_failed_migration(self, context: Context, digest: str, error: str) -> None:
        """Record that the migration with this digest failed for an actor."""
        self._faults.note_failed_migration(digest, error)

    def note_new_level(self) -> None:
        """See `ActorHosts.note_new_level`."""
        self._hosts.note_new_level()

    def drop_hosts(self) -> None:
        """Drop all hosts when the island becomes held."""
        self._hosts.drop_all()
        self._idle.restart()

    def plan_hosts(self, context: Context) -> None:
        """Request hosts again when the island is released."""
        self._hosts.resume(context)

    @since_level(Feature.HOST_ALARMS)
    @change(version=POSITIVE, text=TEXT)
    def note_alarm(self, context: Context, version: int, text: str) -> None:
        """Record a problem that a host found in its code, until the next deployment."""
        self._faults.note_alarm(version, text)
