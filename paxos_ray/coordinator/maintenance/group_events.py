"""Records events when durable actor groups are deployed, scaled or deleted."""

from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.durable.status import ActorsStatus, status_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.wire.events import counted


class GroupEvents:
    """Compares an island's group summaries with the previous ones."""

    def __init__(self, events: EventRecorder) -> None:
        self._record = events.record
        self._groups: dict[str, ActorsStatus] | None = None

    def on_summaries(self, summaries: dict[str, Summary]) -> None:
        """Record the changes since the last call. The first call records nothing."""
        groups = {name: status_of(name, summary) for name, summary in summaries.items()}
        earlier, self._groups = self._groups, groups
        if earlier is None:
            return
        for name in [name for name in earlier if name not in groups]:
            self._on_removed(name)
        for name, group in groups.items():
            self._compare(earlier.get(name), group)

    def _on_removed(self, name: str) -> None:
        self._record("actors_removed", "info", f"Group {name!r} was deleted.", subject=name)

    def _compare(self, before: ActorsStatus | None, group: ActorsStatus) -> None:
        name, hosts = group.name, counted(group.wanted_hosts, "host")
        if before is None:
            text = f"Group {name!r} ({group.class_name}) was deployed with {hosts}."
            self._record_change("actors_deployed", text, name)
        elif group.version > before.version:
            text = (
                f"Version {group.version} of group {name!r} was deployed. Its hosts are being "
                "replaced one at a time."
            )
            self._record_change("actors_deployed", text, name)
        elif group.version < before.version:
            text = (
                f"The new code for group {name!r} cannot start, so version {group.version} stays "
                "in use."
            )
            self._record("actors_deployed", "warning", text, subject=name)
        if before is not None and before.wanted_hosts != group.wanted_hosts:
            text = f"Group {name!r} is scaling from {before.wanted_hosts} to {hosts}."
            self._record_change("actors_scaled", text, name)

    def _record_change(self, kind: str, text: str, name: str) -> None:
        self._record(kind, "info", text, subject=name)
