"""A test's instructions for its island's hosts, which outlive any one host."""

from dataclasses import dataclass, field

from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.testing.local.agent_variables import AgentVariables
from paxos_ray.testing.local.patches import Patches


@dataclass
class Kills:
    """The state of one `kill_at` block.

    Attributes:
        names: The steps at which hosts die. Empty means all steps.
        seen: The names of the steps that have finished in the block.
        done: The step name for each kill.
    """

    names: frozenset[str]
    seen: set[str] = field(default_factory=set)
    done: list[str] = field(default_factory=list)


@dataclass
class Plan:
    """A test's host settings. See `testing.island` for `reload` and `replay`."""

    reload: bool = False
    replay: bool = True
    kills: list[Kills] = field(default_factory=list)
    killed: set[str] = field(default_factory=set)  # tags of steps whose host was killed
    stale_queries: set[tuple[str, str]] = field(default_factory=set)  # see `StaleQueries`
    patches: Patches = field(default_factory=Patches)
    agent_variables: AgentVariables = field(default_factory=AgentVariables)

    def take_kill(self, attempt: Attempt) -> bool:
        """Return whether the host should die now instead of recording this outcome."""
        name, id = attempt.method, attempt.step.tag
        for kills in self.kills:
            kills.seen.add(name)
            if id not in self.killed and (name in kills.names or not kills.names):
                self.killed.add(id)
                kills.done.append(name)
                return True
        return False
