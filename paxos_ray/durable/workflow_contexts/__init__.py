"""What `paxos_ray.context()` returns in a workflow, and in one of its steps."""

from paxos_ray.durable.workflow_contexts.run import RunContext as RunContext
from paxos_ray.durable.workflow_contexts.step import StepContext as StepContext
