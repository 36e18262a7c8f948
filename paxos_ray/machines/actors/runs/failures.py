"""Counts run failures and selects their handlers. Part of `ActorRuns`.

The log entry that fails a run also adds the handler's message, so there is exactly one such
message.
"""

from typing import Any, NamedTuple

from paxos_ray.machines.actors.runs.versions import RunVersions
from paxos_ray.machines.actors.schema.failure_messages import PINNED_MARK, handler_in
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.standard.base import natural


class Handler(NamedTuple):
    """The `method` that handles a failure, and the `mark` for its message ID.

    `version` is a pinned run's version if the method is a workflow in that code, and 0 otherwise.
    """

    method: str
    is_workflow: bool
    mark: str = ""
    version: int = 0


class Failures:
    """A group's run failures (since `Feature.FAILURE_HANDLERS`)."""

    def __init__(self, hosts: ActorHosts, versions: RunVersions) -> None:
        self._hosts = hosts
        self._versions = versions
        self.count = 0
        """The total number of run failures. Retries and deletions do not decrease it."""

    def handler_of(self, run: RunRecord) -> Handler | None:
        """Return the handler from a pinned run's code, falling back to its host's code.

        During a deployment, the actor's host may not have the current code's methods.
        """
        hosts = self._hosts
        hosted: Any = hosts.deployment_of(hosts.version_for(run.key)) or hosts.deployment
        workflows = hosted.get("workflows", ())
        version = self._versions.of(run)
        if version.is_pinned:
            own: Any = hosts.deployment_of(version.version)
            if method := handler_in(own, run.method):
                if method in own["workflows"] or method in workflows:
                    pinned = version.version if method in own["workflows"] else 0
                    return Handler(method, method in workflows, version=pinned)
                return Handler(method, is_workflow=False, mark=f"{PINNED_MARK}{version.version}")
        method = handler_in(hosted, run.method)
        return Handler(method, method in workflows) if method else None

    def snapshot(self) -> dict[str, Any]:
        """Return the failure count for the store's head.

        Snapshots at earlier feature levels must omit this key.
        """
        return {"failures": self.count} if self.count else {}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self.count = natural(head.get("failures", 0))
