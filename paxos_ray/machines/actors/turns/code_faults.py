"""The problems that hosts have found in the code of a group."""

from typing import Any, Final

from paxos_ray.machines.actors.turns.hosts import ActorHosts

MAX_ALARMS: Final = 10
"""The maximum number of alarms that hosts can raise per deployment."""


class CodeFaults:
    """Faults that hosts have found in a group's code.

    Only faults in the current deployment of `hosts` are reported.
    """

    def __init__(self, hosts: ActorHosts) -> None:
        self._hosts = hosts
        self._alarms: list[str] = []
        self._alarms_version = 0  # the deployment that the alarms refer to
        self._failed_migrations: dict[str, str] = {}

    def note_alarm(self, version: int, text: str) -> None:
        """Record a problem with a version until the next deployment."""
        if version != self._hosts.version:
            return
        if version != self._alarms_version:
            self._alarms = []
            self._alarms_version = version
        if text not in self._alarms and len(self._alarms) < MAX_ALARMS:
            self._alarms.append(text)

    def alarms(self) -> list[str]:
        """Return the current deployment's alarms."""
        return self._alarms.copy() if self._alarms_version == self._hosts.version else []

    def note_failed_migration(self, digest: str, error: str) -> None:
        """Record that the migration with this digest failed for an actor."""
        self._failed_migrations.setdefault(digest, error)

    def failed_migrations(self) -> dict[str, str]:
        """Return the first error of each migration in the current deployment, by digest."""
        migrations = self._hosts.deployment.get("migration digests")
        return {
            digest: error
            for digest, error in self._failed_migrations.items()
            if type(migrations) is list and digest in migrations
        }

    def snapshot(self) -> dict[str, Any]:
        """Return the code faults for the store's head."""
        head: dict[str, Any] = {"failed migrations": self._failed_migrations.copy()}
        if self._alarms:  # snapshots of earlier feature levels must not have this key
            head["alarms"] = self._alarms_version, self._alarms.copy()
        return head

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self._failed_migrations = dict(head["failed migrations"])
        self._alarms_version, alarms = head.get("alarms", (0, []))
        self._alarms = list(alarms)
