"""What `paxos_ray.context()` returns in a workflow, and in one of its steps.

Both contexts derive from `ActorContext`, and differ from it for opposite reasons:

- The method of a workflow is replayed from its journal. So its `RunContext` gives the same answers
  in each replay, and sends a message only the first time.
- A step may do anything, and may run again after a crash. So its `StepContext` gives its calls
  idempotency keys, and lets it save checkpoints. A step is no part of a turn of its actor, so it
  has no timers.

The public members are for users. Those with an underscore serve the host, or implement what handles
may ask of a context, which `calling.context_base` declares and documents.
"""

from paxos_ray.durable.workflow_contexts.run import RunContext as RunContext
from paxos_ray.durable.workflow_contexts.step import StepContext as StepContext
