"""What a test asks of the hosts of its island. It outlives each of them."""

from __future__ import annotations

from dataclasses import dataclass, field

from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.testing.local.agent_variables import AgentVariables
from paxos_ray.testing.local.patches import Patches


@dataclass
class Kills:
    """Hosts die at the steps with these `names`, or at all if there are none. It has the names of
    the steps that have ended meanwhile in `seen`, and of each kill in `done`."""

    names: frozenset[str]
    seen: set[str] = field(default_factory=set)
    done: list[str] = field(default_factory=list)


@dataclass
class Plan:
    """`reload` and `replay` are as for `testing.island`."""

    reload: bool = False
    replay: bool = True
    kills: list[Kills] = field(default_factory=list)
    killed: set[str] = field(default_factory=set)  # the tag of each such step
    stale_queries: set[tuple[str, str]] = field(default_factory=set)  # see `StaleQueries`
    patches: Patches = field(default_factory=Patches)
    agent_variables: AgentVariables = field(default_factory=AgentVariables)

    def take_kill(self, attempt: Attempt) -> bool:
        """Whether the host of this attempt is to die now, instead of recording its outcome."""
        name, id = attempt.method, attempt.step.tag
        for kills in self.kills:
            kills.seen.add(name)
            if id not in self.killed and (name in kills.names or not kills.names):
                self.killed.add(id)
                kills.done.append(name)
                return True
        return False
