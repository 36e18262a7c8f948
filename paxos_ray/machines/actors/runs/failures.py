"""Counts the failures of a group's runs, and chooses their handlers: a part of `ActorRuns`.

The entry in which a run fails also adds the message for its handler, so there is exactly one.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from paxos_ray.machines.actors.runs.versions import RunVersions
from paxos_ray.machines.actors.schema.failure_messages import PINNED_MARK, handler_in
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.standard.base import natural


class Handler(NamedTuple):
    """The `method` that gets a failure. The id of its message has the `mark`. If it is a
    workflow in the code of a pinned run, this has that `version`, and else 0."""

    method: str
    is_workflow: bool
    mark: str = ""
    version: int = 0


class Failures:
    """The failures of the runs of one group, from `Feature.FAILURE_HANDLERS` on."""

    __slots__ = ("_hosts", "_versions", "count")

    def __init__(self, hosts: ActorHosts, versions: RunVersions) -> None:
        self._hosts = hosts
        self._versions = versions
        self.count = 0
        """How often a run has failed. Neither a retry nor a deletion lowers it."""

    def handler_of(self, run: RunRecord) -> Handler | None:
        """The handler that the code of a pinned run names, or else the code of its actor's host.
        During a deployment, that host may lack the methods of the current code."""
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
        """The part of the store's head that describes the failures. Snapshots of earlier feature
        levels must not have that key."""
        return {"failures": self.count} if self.count else {}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self.count = natural(head.get("failures", 0))
